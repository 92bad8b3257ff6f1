package cli

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

func TestOutboxSettings(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"two.yaml": "outbox: ['DB', 'DB2']\noutbox-prefix: [a., b.]", "empty.yaml": "outbox: DB\noutbox-prefix: []", "named.yaml": "outbox: {shop: 'DB'}",
	} {
		if err := os.WriteFile(name, []byte(strings.ReplaceAll(text, "DB", databaseURL)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	one, two, prefixes := commandLine("DB"), commandLine("DB DB2"), []string{"a.", "b."}
	for line, want := range map[string]servercmd.OutboxOptions{
		"serve":                           {},
		"serve --outbox DB --postgres DB": {URLs: one},
		"serve --outbox DB --aws --table t --bucket b":                         {URLs: one},
		"serve --outbox DB --outbox DB2 --outbox-prefix a. --outbox-prefix b.": {URLs: two, Prefixes: prefixes},
		"serve SPILLWAY_OUTBOX=DB SPILLWAY_OUTBOX_PREFIX=a.,b.":                {URLs: one, Prefixes: prefixes},
		"serve --config two.yaml":                                              {URLs: two, Prefixes: prefixes},
		"serve --config two.yaml SPILLWAY_OUTBOX=DB":                           {URLs: one, Prefixes: prefixes},
	} {
		if got, _, output := selectStorage(t, commandLine(line)...); got == nil || !reflect.DeepEqual(got.Outboxes, want) {
			t.Errorf("%s: got %+v, want %+v: %s", line, got, want, output)
		}
	}
	for line, want := range map[string]string{
		"serve SPILLWAY_OUTBOX=":                    "--outbox: is empty",
		"serve --outbox=":                           "--outbox: must be a URL",
		"serve --outbox DB?sslmode=never":           "--outbox: ",
		"serve SPILLWAY_OUTBOX=DB,DB2":              "must be a single URL",
		"serve --outbox DB --outbox DB":             "127.0.0.1:1/db is given twice",
		"serve --outbox-allow-repeats":              "only with --outbox",
		"serve --outbox-prefix a.":                  "only with --outbox",
		"serve --outbox DB --outbox-prefix=":        "--outbox-prefix: is empty",
		"serve --outbox DB SPILLWAY_OUTBOX_PREFIX=": "--outbox-prefix: is empty",
		"serve --outbox DB --outbox-prefix a.,":     "the beginning of a topic name",
		"serve --outbox DB --outbox-prefix DB":      "the beginning of a topic name",
		"serve --config empty.yaml":                 "empty.yaml:2: outbox-prefix: is empty",
		"serve --config named.yaml":                 "named.yaml:1: outbox: must be a URL",
		"outbox DB":                                 "unknown command",
		"outbox status":                             "missing argument URL",
		"serve DB":                                  "an application's as --outbox",
		"outbox retry 4":                            "use --id 4",
		"outbox status DB DB":                       "unexpected argument",
		"outbox retry 17 SPILLWAY_OUTBOX=DB":        "must be a URL",
		"outbox discard DB --yes --topic=":          "--topic is empty",
		"outbox discard DB --yes --id=":             "--id",
		"outbox sql --grant=":                       "--grant is empty",
		"outbox sql --grant DB":                     "the name of a role",
		"outbox sql --down --grant app":             "--down cannot be combined",
	} {
		if _, code, output := selectStorage(t, commandLine(line)...); code != int(exit.Usage) || !strings.Contains(output, want) {
			t.Errorf("%s: got exit code %d and %q, want a usage error with %q", line, code, output, want)
		}
	}
}
