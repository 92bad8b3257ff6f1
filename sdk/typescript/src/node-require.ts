// The entry point for `require` in Node.js. It is CommonJS, because Jest loads no ES modules.
/// <reference types="node" preserve="true" />
import { useNodePlatform } from "./node-platform.js";

export * from "./index.js";

useNodePlatform(__filename);
