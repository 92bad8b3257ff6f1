// Uploading with XMLHttpRequest, which is the only way in a browser to learn how much of a body has been sent.

/** The members that are used here. The SDK is also compiled without the types of the DOM. */
interface Xhr extends EventTarget {
  readonly upload: EventTarget;
  readonly status: number;
  readonly responseText: string;
  open(method: string, url: string): void;
  setRequestHeader(name: string, value: string): void;
  send(body: Uint8Array | Blob): void;
  abort(): void;
}

const xhrClass = (): (new () => Xhr) | undefined => (globalThis as { XMLHttpRequest?: unknown }).XMLHttpRequest as never;

/** Service workers and edge runtimes have only `fetch`. */
export const canPutWithProgress = (): boolean => xhrClass() !== undefined;

export async function putWithProgress(
  url: string,
  { method = "PUT", headers = {}, signal }: { method?: string; headers?: Record<string, string>; signal?: AbortSignal },
  body: Uint8Array | Blob,
  onSent: (bytes: number) => void,
): Promise<Response> {
  signal?.throwIfAborted();
  const request = new (xhrClass()!)();
  request.open(method, url);
  for (const [name, value] of Object.entries(headers)) {
    if (name.toLowerCase() !== "content-length") request.setRequestHeader(name, value); // only the browser may set it
  }
  request.upload.addEventListener("progress", (event) => onSent((event as Event & { loaded: number }).loaded));
  signal?.addEventListener("abort", () => request.abort());
  await new Promise((resolve) => {
    request.addEventListener("loadend", resolve);
    onSent(0);
    request.send(body);
  });
  if (request.status === 0) throw new Error("the upload failed on the network, or CORS does not allow it");
  return new Response(request.responseText || null, { status: request.status });
}
