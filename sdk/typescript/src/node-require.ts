// The entry point for `require` in Jest and other loaders without the export condition `module-sync`.
/// <reference types="node" preserve="true" />
import { useNodePlatform } from "./node-platform.js";

export * from "./index.js";

useNodePlatform(__filename);
