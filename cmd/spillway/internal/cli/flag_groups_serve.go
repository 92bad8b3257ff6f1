package cli

// serveFlagGroups returns the flag groups of serve, beginning with what a new user needs.
func serveFlagGroups() []flagGroup {
	return []flagGroup{
		{title: "Common flags", flags: []string{"listen", "data", "config", "check", "test-mode", "log-level"}},
		{
			title: "Access",
			flags: []string{"token-file", "insecure", "tls-cert", "tls-key", "allow-host", "cors-origin"},
			note: `An address that other machines can reach requires a bearer token (--token-file or SPILLWAY_TOKEN), or --insecure
to confirm that a firewall or proxy restricts access.`,
		},
		{
			title: "SQS and SNS",
			flags: []string{"aws-keys", "aws-account", "aws-region", "sqs-no-cooldown", "sns-certificate-url"},
			note: `SQS clients authenticate with the keys in --aws-keys; if there are neither keys nor tokens, they need no credentials.

With --test-mode the server replaces an emulator of SQS and SNS in tests. Nothing is durable: all data is in
memory, and "spillway reset" or POST /test/reset returns it to the state of the configuration file. There are
no cooldowns, subscribers may have loopback addresses, and Publish returns after its messages are in the
subscribed queues. The health and reset paths of LocalStack, ElasticMQ and moto work.`,
		},
		{title: "Storage limits", flags: []string{"default-retention", "default-max-backlog-bytes", "disk-reserve"}},
		{
			title: "Continuous backup of the data folder",
			flags: []string{"backup-to", "backup-history", "backup-take-over"},
			note: `The server ships the changes of its folder to a bucket in S3 or a compatible store (--bucket-endpoint), and
"spillway restore" recovers them after the disk is lost.`,
		},
		{title: "Triggers", flags: []string{"trigger-command", "trigger-command-env", "webhook-allow", "reference-url"}},
		{
			title: "Storage in PostgreSQL",
			flags: []string{"postgres", "postgres-password-file", "postgres-schema", "postgres-allow-fsync-off"},
			note: `The server creates its own tables. Message bodies are stored there too, unless --bucket names a bucket in S3 or a
compatible store; the first start fixes this choice. If the database is not reachable, the server waits up to a
minute for it. Other users of a machine can see a command line, so pass the password with
--postgres-password-file or in SPILLWAY_POSTGRES.`,
		},
		{
			title: "Storage in DynamoDB and S3",
			flags: []string{
				"aws", "table", "bucket", "region", "kms-key", "bucket-endpoint", "bucket-path-style", "bucket-public-endpoint",
			},
			note: `The credentials and region of a table or bucket come from the usual AWS sources (AWS_ACCESS_KEY_ID, AWS_PROFILE,
AWS_REGION, a role; AWS_ENDPOINT_URL for an emulator).`,
		},
		{
			title: "Load balancers and several servers",
			flags: []string{"public-url", "trusted-proxy", "advertise-url", "ownership"},
			note: `With PostgreSQL or AWS the process is stateless, and any number of processes can serve the same data behind a load
balancer that checks /readyz. The processes pass the work of each topic, including message bodies, to the one that
owns it, which they reach at its --advertise-url.`,
		},
		{title: "Outboxes", flags: []string{"outbox", "outbox-prefix", "outbox-allow-repeats"}},
		{
			title: "Batching",
			flags: []string{"commit-interval", "producer-linger"},
			note: `AWS charges for each store request. With --commit-interval, more concurrent requests share one, and
"spillway cost --server" estimates the saving.`,
		},
		{
			title: "Process and diagnostics",
			flags: []string{"log-format", "address-file", "console", "pprof", "memory-limit", "drain-delay"},
			note: `SIGHUP reloads tokens, keys and declarations. The first SIGINT or SIGTERM starts a graceful shutdown: /readyz
returns 503, and after --drain-delay the server stops listening, ends long polls and waits for in-flight requests.
It then ships the last changes to --backup-to, and exits with an error if it cannot. A second signal exits
immediately. Acknowledged messages are safe either way.`,
		},
	}
}
