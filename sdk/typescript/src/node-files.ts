// Reading bodies from files, and writing them to files, in Node.js.
import { randomBytes } from "node:crypto";
import { rmSync, statfsSync, type Stats } from "node:fs";
import { type FileHandle, open, rename, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createFolder } from "./node-temporary.js";
import { type Files, type Fill, type OpenedFile, platform, type TemporaryFile } from "./platform.js";
import { judgeSpace, temporaryError } from "./temporary-space.js";

const READ_BYTES = 512 << 10;
const MAX_FREE_BUFFERS = 16;
const FORCE = { force: true, recursive: true };

/** Reusing buffers keeps the memory of a large upload from growing between garbage collections. */
const freeBuffers: Buffer[] = [];
/** What the temporary bodies of this process occupy, including the writes in progress. */
let temporaryBytes = 0;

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

async function saveTemporary(size: number, fill: Fill): Promise<TemporaryFile> {
  let written = 0;
  let remove: TemporaryFile["remove"] | undefined;
  let isSourceFailure = false;
  let writeFailure: unknown;
  const fillCounting: Fill = async (sink) => {
    try {
      await fill(async (chunk, position) => {
        const added = Math.min(chunk.length, size - written); // a download may repeat a range
        written += added;
        temporaryBytes += added;
        try {
          await sink(chunk, position);
        } catch (error) {
          throw (writeFailure ??= error);
        }
      });
    } catch (error) {
      isSourceFailure = !writeFailure;
      throw writeFailure ?? error;
    }
  };
  try {
    const { folder, close } = await createFolder();
    const removeFolder = removeLater(folder);
    remove = () =>
      removeFolder().finally(() => {
        temporaryBytes -= written;
        close();
      });
    const path = join(folder, "body");
    await write(path, fillCounting);
    return { path, remove };
  } catch (error) {
    await remove?.().catch(() => {}); // the first error says more
    throw isSourceFailure ? error : diagnose(error as NodeJS.ErrnoException, size);
  }
}

function diagnose(cause: NodeJS.ErrnoException, size: number): Error {
  const folder = `the temporary folder ${tmpdir()}`;
  const space = cause.code === "ENOSPC" ? measureSpace() : undefined;
  if (!space) return temporaryError(cause.code === "EFBIG" ? "never_fits" : "unusable", size, `${folder} (${cause.message})`, cause);
  const verdict = judgeSpace({ size, own: temporaryBytes, ...space });
  return temporaryError(verdict, size, `${folder} (ENOSPC: ${space.free} of ${space.capacity} bytes are free)`, cause);
}

/** It is synchronous, so that no other body grows between this and the reading of `temporaryBytes`. */
function measureSpace(): { capacity: number; free: number } | undefined {
  try {
    const { bsize, blocks, bavail } = statfsSync(tmpdir());
    return { capacity: bsize * blocks, free: bsize * bavail };
  } catch {
    return undefined;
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
