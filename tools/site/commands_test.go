package main

import (
	"strings"
	"testing"
)

func TestCommandPages(t *testing.T) {
	help := map[string]string{
		"":       "A queue.\n\nUsage:\n  spillway [command]\n\nStart here:\n  topic Manage\n        topics\n\nHelp topics:\n  values  Sizes\n",
		"values": "Values:\n  sizes  1KiB\n\n  times  today\nThe end.\n",
		"topic":  "Manage topics\n\nUsage:\n  spillway topic [command]\n\nCommands:\n  create  Create one\n",
		"topic create": `Create <topic> with _ID and * * *; see docs/guides/aws.md#deploy.

Usage:
  spillway topic create TOPIC

Examples:
  spillway topic create a | cat

Limits:
  -a, --age duration   a|b, not with
                       --bytes
      --quiet          print nothing

Global flags:
      --auth method   how
`,
	}
	s, err := commandPages(func(command []string) (string, error) { return help[strings.Join(command, " ")], nil })
	if err != nil || len(s.files) != len(help) {
		t.Fatalf("got %v, %v, want %d pages", s, err, len(help))
	}
	wantIn(t, s, "commands/index.md", "| [topic](topic.md) | Manage topics |")
	wantIn(t, s, "commands/values.md", "# spillway help values\n\nValues:\n\n```text\nsizes  1KiB\n\ntimes  today\n```\n\nThe end.")
	wantIn(t, s, "commands/topic-create.md",
		`Create &lt;topic> with \_ID and \* \* \*; see [guides/aws.md#deploy](../guides/aws.md#deploy).`,
		"```sh\nspillway topic create a | cat\n```",
		"| `-a, --age duration` | a\\|b, not with `--bytes` |\n| `--quiet` | print nothing |",
		"[global flags](index.md#flags)")
}
