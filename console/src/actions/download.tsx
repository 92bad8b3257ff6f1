// Saves a whole body as a file. The browser fetches it by itself, so it never passes through the page's memory.
import { useState } from "preact/hooks";
import { ApiError } from "../api/request";
import * as api from "../api/routes";
import { notify } from "../lib/toasts";
import { Button } from "../ui/controls";

/** The server copies a large body out of its batch first, and responds with 503 until it has finished. */
const maxAttempts = 12;

async function downloadUrl(topic: string, id: string): Promise<string> {
  for (let attempt = 1; ; attempt++) {
    try {
      const { reference, error } = await api.getDownload(topic, id);
      if (!reference) throw new Error(error?.message ?? "the server has returned no URL");
      // The server's own files are requested as the API is, so that they pass a proxy or `spillway console`.
      const own = /\/v1\/objects\/.*/.exec(reference.url);
      return own ? `..${own[0]}` : reference.url;
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 503) || attempt === maxAttempts) throw error;
      await new Promise((resolve) => setTimeout(resolve, 1000));
    }
  }
}

export function DownloadButton({ topic, id }: { topic: string; id: string }) {
  const [busy, setBusy] = useState(false);

  async function download() {
    if (busy) return;
    setBusy(true);
    try {
      Object.assign(document.createElement("a"), { href: await downloadUrl(topic, id), download: `${topic}-${id}` }).click();
    } catch (error) {
      notify(`The download failed: ${(error as Error).message}`, "warning");
    }
    setBusy(false);
  }

  return (
    <Button small icon="download" aria-busy={busy} onClick={download}>
      Download
    </Button>
  );
}
