import { agentNative } from "@agent-native/core/vite";
import { reactRouter } from "@react-router/dev/vite";

export default { plugins: [reactRouter(), agentNative()] };
