// The entry point for bundlers that target Node.js. Node.js itself loads node-undici.ts.
/// <reference types="node" preserve="true" />
import { useNodePlatform } from "./node-platform.js";

export * from "./index.js";

useNodePlatform(import.meta.url);
