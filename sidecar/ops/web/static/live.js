// Keeps a page current. The server sends the whole page whenever it changes, and only the differences are applied,
// so that focus, scroll positions and half-filled forms survive.
"use strict";

const main = document.querySelector("main");
const indicator = document.getElementById("live");
const RETRY_MS = 3000;
const OVERDUE_MS = 5000;
let source = null;
let watchdog = 0;

function patch(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  if (old.nodeName === "DETAILS") fresh.open = old.open;
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);

  // An element with an id is only ever matched with itself: one task's form must not turn into another's.
  const unused = [...old.childNodes];
  const pairs = [...fresh.childNodes].map((child) => {
    const at = unused.findIndex((each) => each.nodeName === child.nodeName && each.id === child.id);
    return [at < 0 ? null : unused.splice(at, 1)[0], child];
  });
  unused.forEach((each) => each.remove());
  // Elements that stay are not moved, because moving an element takes its focus away.
  let previous = null;
  for (const [kept, child] of pairs) {
    const node = kept ?? child;
    const isInOrder = kept && (!previous || previous.compareDocumentPosition(kept) & Node.DOCUMENT_POSITION_FOLLOWING);
    if (!isInOrder || node.nodeType !== Node.ELEMENT_NODE) previous ? previous.after(node) : old.prepend(node);
    if (kept) patch(kept, child);
    previous = node;
  }
}

function show(state, text) {
  indicator.className = state;
  if (indicator.textContent !== text) indicator.textContent = text;
}

// A frozen server keeps its connections open, so only its silence shows it.
function expectSign(inMs) {
  clearTimeout(watchdog);
  watchdog = setTimeout(() => show("off", "not current: the server does not answer"), inMs + OVERDUE_MS);
}

// A hidden tab gives up its stream: it would cost the sidecar time, and browsers allow only six per host.
function connect() {
  source?.close();
  if (document.hidden) return;
  expectSign(0);
  source = new EventSource(location.pathname + location.search);
  source.onmessage = ({ data }) => {
    patch(main, new DOMParser().parseFromString(JSON.parse(data), "text/html").querySelector("main"));
  };
  source.addEventListener("sign", ({ data }) => {
    const { trouble, next_ms: nextMs } = JSON.parse(data);
    trouble ? show("off", `not current: ${trouble}`) : show("on", "live");
    expectSign(nextMs);
  });
  source.onerror = () => {
    clearTimeout(watchdog);
    const refused = source.readyState === EventSource.CLOSED;
    show("off", refused ? "not current: reload the page" : "not current: reconnecting");
    if (refused) setTimeout(connect, RETRY_MS);
  };
}

if (main.hasAttribute("data-live")) {
  document.addEventListener("visibilitychange", connect);
  connect();
}
