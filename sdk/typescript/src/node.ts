// The entry point for bundlers that target Node.js. An ES bundle of the CommonJS build would need a shim for `require`.
/// <reference types="node" preserve="true" />
import { useNodePlatform } from "./node-platform.js";

export * from "./index.js";

useNodePlatform(import.meta.url);
