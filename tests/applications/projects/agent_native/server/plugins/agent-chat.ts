import { createAgentChatPlugin, loadActionsFromStaticRegistry } from "@agent-native/core/server";

import actions from "../../.generated/actions-registry.js";

export default createAgentChatPlugin({ appId: "clerk", actions: loadActionsFromStaticRegistry(actions) });
