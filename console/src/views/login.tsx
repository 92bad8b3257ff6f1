import { useEffect, useRef } from "preact/hooks";
import { reloadAll } from "../lib/polling";
import { token } from "../lib/session";
import { Button } from "../ui/controls";
import { Field, useFields } from "../ui/form";
import { Callout } from "../ui/layout";

export function Login({ refusal }: { refusal?: string }) {
  const [fields, bind] = useFields({ token: "" });
  const form = useRef<HTMLFormElement>(null);
  useEffect(() => {
    document.title = "Sign in · Spillway";
    form.current?.querySelector("input")?.focus();
  }, []);

  function submit(event: Event) {
    event.preventDefault();
    if (token.value === fields.token.trim()) reloadAll();
    else token.set(fields.token.trim());
  }

  return (
    <form ref={form} class="card login stack" onSubmit={submit}>
      <h1>Sign in</h1>
      <p class="muted">This server needs a token. The console keeps it until you close this tab.</p>
      <Field label="Token" type="password" required pattern="[ -~]+" {...bind("token")} />
      {refusal && (
        <Callout tone="error" alert>
          <p>{refusal}</p>
        </Callout>
      )}
      <Button type="submit" kind="primary">
        Sign in
      </Button>
      <p class="hint">
        If you started <code>spillway console</code>, open the address that it printed. That address changes with each start.
      </p>
    </form>
  );
}
