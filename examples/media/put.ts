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
    if ([200, 201, 204].includes(request.status) || wasStoredBefore(request)) return;
    if (attempt === 3) throw new Error(`the upload failed with status ${request.status}`);
    await new Promise((resolve) => setTimeout(resolve, 1000 * attempt));
  }
}

/** Whether an earlier attempt, whose response was lost, has stored the file. A bucket's 409 only means that two attempts have collided. */
function wasStoredBefore({ status, responseText }: XMLHttpRequest): boolean {
  return status === 412 || (status === 409 && /"code":\s*"exists"/.test(responseText));
}
