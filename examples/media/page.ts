import { digest } from "spillway-mq";
import { put } from "./put.js";

const form = document.querySelector("form")!;
const picker = document.querySelector<HTMLInputElement>("#files")!;
const sleep = (seconds: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, 1000 * seconds));
let token = "";

/** Repeats a request that gets no response or a temporary error. All requests of this page are safe to repeat. */
async function post(url: string, body: object, headers: HeadersInit = { authorization: token, "content-type": "application/json" }) {
  for (let attempt = 1; ; await sleep(attempt++)) {
    const response = await fetch(url, { method: "POST", headers, body: JSON.stringify(body) }).catch(() => undefined);
    if (response?.ok) return response.json();
    if (response && response.status < 500 && response.status !== 429) throw new Error((await response.json()).message);
    if (attempt === 5) throw new Error("the service is unavailable");
  }
}

async function signIn(): Promise<void> {
  const { signInUrl, clientId } = await (await fetch("config")).json();
  const request = { AuthFlow: "USER_PASSWORD_AUTH", ClientId: clientId, AuthParameters: Object.fromEntries(new FormData(form)) };
  const headers = { "content-type": "application/x-amz-json-1.1", "x-amz-target": "AWSCognitoIdentityProviderService.InitiateAuth" };
  token = (await post(signInUrl, request, headers)).AuthenticationResult?.IdToken;
  if (!token) throw new Error("This user has no permanent password yet.");
  form.hidden = true;
  picker.hidden = false;
}

async function analyze(file: File, row: Element): Promise<string> {
  const [bar, cancel] = [row.querySelector("progress")!, row.querySelector("button")!];
  const upload = await post("uploads", await digest(file));
  await put(upload, file, bar);
  const job = await post("jobs", { ticket: upload.ticket });
  cancel.addEventListener("click", () => post("cancel", job).catch((error: Error) => alert(error.message)));
  for (; ; await sleep(2)) {
    const { state, phase, progress = 0, report } = await post("status", job);
    cancel.hidden = state !== "pending";
    bar.value = report ? 1 : progress;
    row.querySelector("output")!.value = phase === "running" ? "Measuring" : "Waiting";
    if (state === "pending") continue;
    if (state === "cancelled") return "Cancelled";
    if (!report || report.error) throw new Error(report?.error ?? "the file could not be processed");
    const bars = report.waveform.map((level: number, x: number) => `M${x + 0.5} ${-level}V${level}`);
    row.querySelector("path")!.setAttribute("d", bars.join(""));
    return `${report.seconds.toFixed(1)} seconds, peak ${Math.round(100 * report.peak)}%`;
  }
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  signIn().catch((error: Error) => (form.querySelector("output")!.value = error.message));
});
picker.addEventListener("change", () => {
  for (const file of picker.files!) {
    const row = document.body.appendChild(document.importNode(document.querySelector("template")!.content.firstElementChild!, true));
    const show = (text: string): string => (row.querySelector("output")!.value = text);
    row.querySelector("h2")!.textContent = file.name;
    analyze(file, row).then(show, (error: Error) => show(`Failed: ${error.message}`));
  }
});
