// The state of a pending message agrees with the subscription's counts.
import { test } from "./support/browser.js";
import { view } from "./support/page.js";
import { Server } from "./support/server.js";

test("a failed message is waiting only until it can be claimed again", async (t, open) => {
  const server = await Server.start(t);
  const [waiting, due] = await server.topic("orders", { workers: {}, messages: [..."ab"] });
  await server.fail("orders", 1, { delay: 3600, reason: "timeout" });
  await server.fail("orders", 1, { delay: 0, reason: "timeout" });
  const page = await open(view(server, "topics/orders/subscriptions/workers"));
  const hasState = (id, state) => page.getByRole("row").filter({ hasText: id }).getByText(state, { exact: true }).waitFor();
  await hasState(waiting, "Waiting");
  await hasState(due, "Ready");
});
