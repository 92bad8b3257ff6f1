// The entry point of spillway-mq/testing for bundlers that target Node.js. With Node's platform, a body is a Buffer.
/// <reference types="node" preserve="true" />
import { useNodePlatform } from "./node-platform.js";

export * from "./testing.js";

useNodePlatform(import.meta.url);
