import { a2aChannel } from "eve/channels/a2a";
import { httpBasic } from "eve/channels/auth";

export default a2aChannel({
  auth: httpBasic({ username: "shop", password: () => process.env.CLIENT_PASSWORD! }),
});
