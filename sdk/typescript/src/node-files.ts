// Reading bodies from files, and writing them to files, in Node.js.
import { randomBytes } from "node:crypto";
import { rmSync, type Stats } from "node:fs";
import { type FileHandle, open, rename, rm, stat } from "node:fs/promises";
import { dirname, join } from "node:path";
import { createFolder } from "./node-temporary.js";
import { type Files, type Fill, type OpenedFile, platform, type TemporaryFile } from "./platform.js";

const READ_BYTES = 512 << 10;
const MAX_FREE_BUFFERS = 16;
const FORCE = { force: true, recursive: true };

/** Reusing buffers keeps the memory of a large upload from growing between garbage collections. */
const freeBuffers: Buffer[] = [];

export const nodeFiles: Files = { open: openForReading, save, saveTemporary };

async function openForReading(path: string): Promise<OpenedFile> {
  const original = await stat(path);
  if (!original.isFile()) throw new TypeError(`${path} is not a regular file; send it as a stream with its size`);
  return { size: original.size, read: (start, end) => readRange(path, original, start, end) };
}

async function* readRange(path: string, original: Stats, start: number, end: number): AsyncGenerator<Uint8Array, void> {
  const file = await open(path);
  const buffer = freeBuffers.pop() ?? Buffer.allocUnsafeSlow(READ_BYTES);
  try {
    // The check comes before the last chunk, so that no request is completed with bytes of a changed file.
    let position = start;
    do {
      const { bytesRead } = await file.read(buffer, 0, Math.min(buffer.length, end - position), position);
      position += bytesRead;
      if (position === end ? !isSameFile(await file.stat(), original) : bytesRead === 0) throw new Error(`${path} changed while it was sent`);
      yield buffer.subarray(0, bytesRead);
    } while (position < end);
  } finally {
    if (freeBuffers.length < MAX_FREE_BUFFERS) freeBuffers.push(buffer);
    await file.close();
  }
}

const isSameFile = (a: Stats, b: Stats): boolean => a.ino === b.ino && a.size === b.size && a.mtimeMs === b.mtimeMs;

async function save(path: string, fill: Fill): Promise<void> {
  const partial = join(dirname(path), `.spillway-${randomBytes(8).toString("hex")}.part`);
  const remove = removeLater(partial);
  try {
    // The message is acknowledged next, so the content must survive a crash.
    await write(partial, fill, (file) => file.datasync());
    await rename(partial, path);
  } finally {
    await remove();
  }
}

async function saveTemporary(fill: Fill): Promise<TemporaryFile> {
  const { folder, close } = await createFolder();
  const remove = removeLater(folder);
  const file = { path: join(folder, "body"), remove: () => remove().finally(close) };
  try {
    await write(file.path, fill);
    return file;
  } catch (error) {
    await file.remove();
    throw error;
  }
}

/** Returns a function that removes a path. If the process exits before that is called, the path is removed then. */
function removeLater(path: string): () => Promise<void> {
  const removeListener = platform.onExit?.(() => rmSync(path, FORCE));
  return () => rm(path, FORCE).finally(removeListener);
}

async function write(path: string, fill: Fill, finish?: (file: FileHandle) => Promise<void>): Promise<void> {
  const file = await open(path, "wx");
  try {
    await fill(async (chunk, position) => {
      for (let done = 0; done < chunk.length; ) done += (await file.write(chunk, done, chunk.length - done, position + done)).bytesWritten;
    });
    await finish?.(file);
  } finally {
    await file.close();
  }
}
