package reconcile

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
)

func TestGuardsRefuseOnlyNewValues(t *testing.T) {
	const other = "'arn:aws:sqs:us-east-1:222222222222:dead'"
	for name, tc := range map[string]struct{ entry, refused, harmless, advice string }{
		"a queue's denial":  {"queues: {q: {Policy: %s}}", "{Statement: [{Effect: Deny}]}", "{Statement: []}", "deny nothing"},
		"a queue's key":     {"queues: {q: {KmsMasterKeyId: %s}}", "k", "alias/aws/sqs", "encrypt nothing"},
		"a topic's denial":  {"sns-topics: {n: {Policy: %s}}", "{Statement: [{Effect: Deny}]}", "{Statement: []}", "deny nothing"},
		"a topic's key":     {"sns-topics: {n: {KmsMasterKeyId: %s}}", "k", "alias/aws/sns", "encrypt nothing"},
		"a dead-letter ARN": {"queues: {dead: , own: , q: {RedrivePolicy: {maxReceiveCount: 2, deadLetterTargetArn: %s}}}", other, "own", "only the account"},
		"a subscriber's dead-letter ARN": {
			"{queues: {dead: , own: , q: }, sns-topics: {n: {subscriptions: {q: {RedrivePolicy: {deadLetterTargetArn: %s}}}}}}", other, "own", "only the account",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f, discard := newFleet(t), slog.New(slog.DiscardHandler)
			read := func(value string, noGuards bool) Declarations {
				d, err := ReadInline("file", fmt.Sprintf(tc.entry, value), Account{ID: "111111111111", NoGuards: noGuards}, nil)
				f.must(err)
				return d
			}
			start := func(d Declarations) error {
				return d.ApplyAndRecord(t.Context(), f.server().handler, f.records, f.options, discard)
			}
			wantRefusal := func() {
				t.Helper()
				for _, err := range []error{read(tc.refused, false).DryRun(t.Context(), f.records, f.options, nil), start(read(tc.refused, false))} {
					if err == nil || !strings.Contains(err.Error(), tc.advice) {
						t.Errorf("got %v, want a refusal with %q", err, tc.advice)
					}
				}
			}
			wantRefusal()
			f.must(start(read(tc.harmless, false)))
			wantRefusal()

			f.must(start(read(tc.refused, true)))
			f.must(start(read(tc.refused, false)))
			f.must(read(tc.harmless, false).Apply(t.Context(), f.server().handler, discard)) // a change by hand
			f.must(start(read(tc.refused, false)))
		})
	}
}
