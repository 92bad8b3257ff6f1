// Uses the deployed page of examples/media, and prints what it showed as JSON. TestMedia in localstack-tests runs it:
//
//   node media.js URL USER PASSWORD FILE...
import { launch, screenshot } from "./support/chromium.js";

const [url, user, password, ...files] = process.argv.slice(2);
const emulator = new URL(process.env.AWS_ENDPOINT_URL).host;
const browser = await launch(`MAP *.localhost ${emulator}, MAP cognito-idp.*.amazonaws.com ${emulator}`);
try {
  const page = await browser.newPage({ ignoreHTTPSErrors: true, viewport: { width: 800, height: 480 } });
  page.setDefaultTimeout(180_000);
  const puts = [];
  const errors = [];
  page.on("request", (request) => request.method() === "PUT" && puts.push(request.url().split("?")[0]));
  page.on("pageerror", (error) => errors.push(error.message));
  const signIn = async (text) => {
    await page.getByLabel("User").fill(user);
    await page.getByLabel("Password").fill(text);
    await page.getByRole("button", { name: "Sign in" }).click();
  };

  await page.goto(url);
  await signIn(`not ${password}`);
  const refusal = await page.locator("form output", { hasText: /./ }).textContent();
  await screenshot(page, "media sign-in");
  page.on("console", (message) => message.type() === "error" && errors.push(message.text())); // it has also logged the refusal
  await signIn(password);
  await page.getByLabel("Recordings").waitFor();
  await page.getByLabel("Recordings").setInputFiles(files);

  const rows = [];
  for (const index of files.keys()) {
    const row = page.locator("section").nth(index);
    rows.push({
      text: await row.locator("output", { hasNotText: /^(Uploading|Waiting|Measuring)/ }).textContent(),
      progress: await row.locator("progress").evaluate(({ value }) => value),
      waveform: await row.locator("path").getAttribute("d"),
    });
  }
  await screenshot(page, "media results");
  console.log(JSON.stringify({ refusal, rows, puts, errors }));
} finally {
  await browser.close();
}
