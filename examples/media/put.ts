/** Stores a file at a presigned URL. It uses XMLHttpRequest, because fetch does not report progress. */
export async function put(to: { url: string; method: string; headers: object }, file: File, progress: HTMLProgressElement): Promise<void> {
  for (let attempt = 1; ; attempt++) {
    const request = new XMLHttpRequest();
    request.open(to.method, to.url);
    for (const [name, value] of Object.entries(to.headers)) {
      if (name.toLowerCase() !== "content-length") request.setRequestHeader(name, value); // only the browser may set that one
    }
    request.upload.addEventListener("progress", (event) => (progress.value = event.loaded / event.total));
    request.send(file);
    await new Promise((resolve) => request.addEventListener("loadend", resolve));
    // 412, and Spillway's code "exists", mean that an earlier attempt has stored the file. A bucket's 409 has stored nothing.
    if ([200, 201, 204, 412].includes(request.status) || /"code":\s*"exists"/.test(request.responseText)) return;
    if (attempt === 3) throw new Error(`the upload failed with status ${request.status}`);
    await new Promise((resolve) => setTimeout(resolve, 1000 * attempt));
  }
}
