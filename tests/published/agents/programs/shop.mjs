// The one tool of every Node agent.
export const port = Number(process.env.PORT);
export const description = "Pays an invoice.";
export const pay = async ({ note }) => (await fetch(`${process.env.SHOP}/pay`, { method: "POST", body: note })).text();
