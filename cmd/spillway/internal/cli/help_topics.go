package cli

import (
	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/internal/config/exit"
)

// helpTopics returns the pages of `spillway help` that describe no command.
func helpTopics() []*cobra.Command {
	return []*cobra.Command{
		{Use: "config-file", Short: "The server's configuration file, with an example", Long: configFileHelp},
		{Use: "environment", Short: "The environment variables that commands read", Long: environmentHelp},
		{Use: "exit-codes", Short: "The exit codes and what they mean", Long: exit.Help},
		{Use: "values", Short: "How to write durations, sizes and times", Long: valuesHelp},
	}
}

const environmentHelp = `Environment:
  SPILLWAY_ENDPOINT       the server's URL, as in --endpoint
  SPILLWAY_TOKEN          the bearer token itself, instead of a file
  SPILLWAY_TOKEN_FILE     the file with the bearer token, as in --token-file
  SPILLWAY_AUTH           the authentication method, as in --auth
  SPILLWAY_CA_FILE        the file with a private certificate authority, as in --ca-file
  SPILLWAY_STALL_TIMEOUT  how long an upload or download may stand still, as in --stall-timeout
  SPILLWAY_JOB            the job reference for "spillway job", instead of its arguments
  SPILLWAY_RECEIPT        the receipt for "spillway job", instead of its last argument
  SPILLWAY_PROGRESS_FILE  the file through which "spillway job progress" reaches the worker that has set it

A flag overrides its variable. The flags of serve have variables too, such as SPILLWAY_TABLE for --table.
Requests to an AWS API Gateway are signed with your AWS credentials.`

const valuesHelp = `Values:
  durations  90 (seconds), 30s, 5m, 2h or 7d; a topic's retention requires a unit
  sizes      4096 (bytes), 64KiB or 10MB; MiB, Mi and M are powers of 1024, and MB of 1000
  times      2026-01-31T12:00:00Z, 2026-01-31 12:00 (local), 20260131, yesterday, a Unix time of 10 or 13
             digits, or a duration such as 2h for that long ago; commands print the time they understood;
             --deliver-at also takes tomorrow, but no duration`

const configFileHelp = `"spillway serve --config FILE" reads settings from a YAML file, in which the flags of serve are keys. A flag or an
environment variable overrides the file. Paths in the file are relative to the file.

The file can also define tokens with limited rights, and declare resources that the server creates or updates
when it starts. Their settings are the flags of "topic create", "subscription create", "trigger add" and
"schedule add"; a job queue takes those of a topic and of a subscription, and can have a trigger and schedules.
Anything that the file does not mention is left unchanged. A setting that you remove is reset, and a removed
trigger or schedule is deleted; "spillway serve --check" lists these changes and their exceptions. An entry
with "delete: true" deletes only what has its name when it is first applied.

  log-level: warn
  tokens:
    shop: {token-file: shop.token, rights: [produce, consume], prefixes: [shop.]}
  topics:
    shop.orders:
      retention-age: 30d
      subscriptions:
        billing: {visibility-timeout: 2m}
        mail:
          trigger: {webhook: "https://example.com/hook", secret-file: hook.secret}
      schedules:
        report: {cron: "0 9 * * MON-FRI", zone: Europe/Berlin, body: report}
    shop.old: {delete: true}
  job-queues:
    shop.videos: {max-in-flight-per-key: 2, max-deliveries: 3}
  links:
    shop.current: {target: shop.orders}
  queues:
    jobs: {VisibilityTimeout: 120}
  sns-topics:
    events:
      subscriptions:
        jobs: {RawMessageDelivery: true}

SIGHUP reloads tokens, keys and declarations. If the new configuration is invalid, the server logs the error
and changes nothing, and "spillway status" shows a problem. Replaced token and key files need no signal.
"spillway serve --check" shows what a start or reload would change, even while the server is running.`
