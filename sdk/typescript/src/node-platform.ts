// What Node.js can do beyond the web APIs.
import { AsyncLocalStorage } from "node:async_hooks";
import { createHash, getFips } from "node:crypto";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { hostname } from "node:os";
import zlib from "node:zlib";
import { nodeFiles } from "./node-files.js";
import { keepClaims } from "./node-keeper.js";
import { nodeTransport } from "./node-transport.js";
import { platform, type Strings } from "./platform.js";
import { randomId } from "./random.js";

/** Replaces the defaults of `platform`. Optional dependencies are resolved from the file `entryPoint`. */
export function useNodePlatform(entryPoint: string): void {
  Object.assign(platform, nodeTransport);
  platform.files = nodeFiles;
  platform.has32BitBlobs = true;
  platform.crc32c = (zlib as { crc32c?: typeof platform.crc32c }).crc32c ?? platform.crc32c; // older releases of Node.js lack it
  if (!getFips()) platform.createMd5 = () => createHash("md5"); // FIPS mode forbids it
  platform.readAuthorities = (path) => readFileSync(path, "utf8");
  platform.allocate = (size) => Buffer.alloc(size);
  platform.fromText = (text) => Buffer.from(text);
  platform.fromBase64 = (text) => Buffer.from(text, "base64");
  platform.toBase64 = (bytes) => (Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes)).toString("base64");
  platform.newPollId = randomId;
  let name: string | undefined;
  platform.processName = () => (name ??= processName());
  platform.onExit = onExit;
  platform.keepClaims = keepClaims;
  platform.handling = new AsyncLocalStorage<Strings>();
  platform.cancellation = new AsyncLocalStorage<object>();
  platform.loadOpenTelemetry = () => {
    try {
      return createRequire(entryPoint)("@opentelemetry/api");
    } catch {
      return undefined; // it is an optional dependency
    }
  };
}

function processName(): string {
  try {
    return `${hostname()}:${process.pid}`.replace(/[^!-~]/g, "_").slice(-128);
  } catch {
    return `unknown:${process.pid}`; // a sandbox may deny access to the host name
  }
}

// All producers share one listener, because Node.js warns about an event with more than ten.
const exitListeners = new Set<() => void>();
const callExitListeners = (): void => exitListeners.forEach((listener) => listener());

function onExit(listener: () => void): () => void {
  if (exitListeners.size === 0) process.on("exit", callExitListeners);
  exitListeners.add(listener);
  return () => {
    exitListeners.delete(listener);
    if (exitListeners.size === 0) process.off("exit", callExitListeners);
  };
}
