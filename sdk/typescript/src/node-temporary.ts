// Folders for the temporary copies of bodies in Node.js, and the removal of those that killed workers have left.
//
// Node.js has no file locks, so the owner of a folder listens on a socket in it before it writes anything else. The system closes
// the socket when the owner dies, so a refused connection proves that, also between containers, where process IDs prove nothing.
import { createHash } from "node:crypto";
import { lstat, mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { hostname, tmpdir } from "node:os";
import { basename, join } from "node:path";

const PREFIX = "spillway-node-";
/** The milliseconds between two listings of the temporary folder. */
const SWEEP_INTERVAL = 60_000;
/** The limit of macOS, which is the lowest. */
const MAX_SOCKET_PATH = 103;
/** An empty file that says that the owner has been listening. */
const MARK = ".owned";

let sweptAt = -Infinity;

/** A socket on a network file system refuses the connections of other hosts, so each host has its own prefix. */
const prefixOfHost = (): string => `${PREFIX}${createHash("sha256").update(hostname()).digest("hex").slice(0, 8)}-`;

const socketOf = (folder: string): string => (process.platform === "win32" ? `\\\\.\\pipe\\${basename(folder)}` : join(folder, ".socket"));

/** Creates a private folder. The caller removes it, and then calls `close`. */
export async function createFolder(): Promise<{ folder: string; close(): void }> {
  if (performance.now() - sweptAt >= SWEEP_INTERVAL) {
    sweptAt = performance.now();
    await sweep();
  }
  const folder = await mkdtemp(join(tmpdir(), prefixOfHost()));
  const server = createServer((connection) => connection.destroy()).unref();
  const path = socketOf(folder);
  // Without a socket the folder gets no mark, and no sweep removes it.
  const listen = (): Promise<boolean> =>
    new Promise((resolve, reject) => server.on("error", reject).listen({ path, exclusive: true }, () => resolve(true)));
  const isListening = Buffer.byteLength(path) <= MAX_SOCKET_PATH && (await listen().catch(() => false));
  if (isListening) await writeFile(join(folder, MARK), "").catch(() => {});
  return { folder, close: () => void server.close() };
}

/** Ignores errors: what it cannot examine may be in use, and what it cannot remove is no reason to fail a job. */
async function sweep(): Promise<void> {
  const prefix = prefixOfHost();
  for (const name of await readdir(tmpdir()).catch(() => [])) {
    if (name.startsWith(prefix)) await removeIfAbandoned(join(tmpdir(), name)).catch(() => {});
  }
}

async function removeIfAbandoned(folder: string): Promise<void> {
  const info = await lstat(folder);
  if (!info.isDirectory() || info.uid !== (process.geteuid?.() ?? info.uid)) return;
  await lstat(join(folder, MARK));
  const code = await new Promise((resolve) => {
    const connection = connect(socketOf(folder), () => resolve(void connection.destroy()));
    connection.on("error", (error: NodeJS.ErrnoException) => resolve(error.code));
  });
  if (code === (process.platform === "win32" ? "ENOENT" : "ECONNREFUSED")) await rm(folder, { force: true, recursive: true });
}
