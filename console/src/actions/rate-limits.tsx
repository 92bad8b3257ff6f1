// The dialog that changes the rate limits of a subscription.
import * as api from "../api/routes";
import type { RateLimit, RateLimitSettings, Subscription } from "../api/types";
import { command } from "../lib/shell";
import { notify } from "../lib/toasts";
import { ActionDialog } from "../ui/dialog";
import { Field, optionalNumber, useFields } from "../ui/form";

/** Leaves a default burst empty, so that it follows a new rate. */
function fieldsOf(limit?: RateLimitSettings) {
  if (!limit) return { deliveries: "", period: "1", burst: "" };
  const { deliveries, period, burst } = limit;
  const isDefault = burst === Math.ceil(deliveries / Math.max(period, 1));
  return { deliveries: String(deliveries), period: String(period), burst: isDefault ? "" : String(burst) };
}

function limitOf({ deliveries, period, burst }: ReturnType<typeof fieldsOf>): RateLimit {
  return deliveries ? { deliveries: Number(deliveries), period: Number(period), burst: optionalNumber(burst) } : {};
}

/** Returns the fields of one limit, and its new value if the user has changed it. */
function useLimit(scope: string, current?: RateLimitSettings) {
  const [values, bind] = useFields(fieldsOf(current));
  const limit = limitOf(values);
  const changed = JSON.stringify(limit) !== JSON.stringify(limitOf(fieldsOf(current)));
  const off = !values.deliveries;
  const fields = (
    <div class="field-row">
      <Field label={`Deliveries ${scope}`} type="number" min={1} placeholder="No limit" {...bind("deliveries")} />
      <Field label={`Period ${scope} (seconds)`} type="number" min={0.01} step="any" required disabled={off} {...bind("period")} />
      <Field label={`Burst ${scope}`} type="number" min={1} placeholder="Deliveries of 1s" disabled={off} {...bind("burst")} />
    </div>
  );
  return { fields, change: changed ? limit : undefined };
}

const rateFlag = (limit?: RateLimit) => limit && (limit.deliveries ? `${limit.deliveries}/${limit.period}s` : "off");

export function ChangeRateLimits({ topic, name, config }: Pick<Subscription, "topic" | "name" | "config">) {
  const total = useLimit("overall", config.rate_limit);
  const perKey = useLimit("per key", config.rate_limit_per_key);
  const tracksKeys = config.ordering === "key" || config.max_in_flight_per_key || config.rate_limit_per_key;

  async function perform() {
    await api.updateSubscription(topic, name, { rate_limit: total.change, rate_limit_per_key: perKey.change });
    notify("Changed the rate limits.");
  }

  const line = command("subscription update", [topic, name], {
    "rate-limit": rateFlag(total.change),
    "rate-burst": total.change?.burst,
    "rate-limit-per-key": rateFlag(perKey.change),
    "rate-burst-per-key": perKey.change?.burst,
  });
  return (
    <ActionDialog title="Change the rate limits" confirm="Save" command={line} disabled={!total.change && !perKey.change} perform={perform}>
      <p>The limits apply to all consumers together, and redeliveries count. To remove a limit, clear its deliveries.</p>
      {total.fields}
      {perKey.fields}
      {perKey.change && !tracksKeys && (
        <p>At most 1,000 messages of a key will be in flight or waiting for a retry, even if you remove the limit later.</p>
      )}
    </ActionDialog>
  );
}
