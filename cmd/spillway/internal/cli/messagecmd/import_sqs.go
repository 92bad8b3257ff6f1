package messagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/sqsdrain"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	defaultSQSReceivers = 8
	maxSQSReceivers     = 64
	// maxSQSFailures stops an import before it has received a whole backlog that the topic rejects.
	maxSQSFailures = 1000
	// The durations of a long poll. SQS charges for empty responses, so --follow uses the maximum.
	sqsDrainWait  = 2 * time.Second
	sqsFollowWait = 20 * time.Second
)

const importSQSHelp = `If FILE is the URL or ARN of an SQS queue, its messages are moved: each is deleted from SQS after it is stored.
A message keeps its attributes and trace header, its group becomes its key, and the topic's default delay does
not apply. If the topic has a dedup window, the SQS message ID is the dedup_id.
AWS_ENDPOINT_URL_SQS applies to an ARN, but not to a URL.

A message that the topic rejects stays in SQS together with the rest of its FIFO group, and the exit code is 6.
Such messages are invisible until the command ends, which it does after 1,000 of them. Ctrl-C finishes the
messages that were already received.

Without --follow, the exit code is 0 only if SQS reports an empty queue. Its counts can lag, and the messages of a
killed import stay invisible for a minute, so the command waits up to 75 seconds for that.`

// validateImportFlags rejects the flags that do not apply to the kind of source.
func validateImportFlags(c *cobra.Command, fromSQS bool) error {
	kind, names := "an SQS queue", []string{"follow", "receivers"}
	if fromSQS {
		kind, names = "a file", []string{
			"format", "encoding", "delimiter", "max-record", "state", "restart", "timezone", "header-line", "no-precheck", "skip-duplicates",
		}
	}
	for _, name := range names {
		if c.Flags().Changed(name) {
			return exit.Usagef("--%s applies only to an import from %s", name, kind)
		}
	}
	return nil
}

// sqsImport moves the messages of one SQS queue to a topic.
type sqsImport struct {
	*app.Env
	flags  *importFlags
	s      *app.Connection
	topic  string
	source *sqsdrain.Queue
	counts sqsdrain.Counts
}

func importFromSQS(ctx context.Context, env *app.Env, topic, source string, f *importFlags) error {
	address, err := sqsdrain.ParseAddress(source)
	if err := cmp.Or(err, app.CheckRange("--receivers", f.receivers, 1, maxSQSReceivers)); err != nil {
		return err
	}
	j := &sqsImport{Env: env, flags: f, topic: topic}
	if j.s, err = env.Connect(ctx); err != nil {
		return err
	}
	defer j.s.Client.Close()
	cfg, err := app.AWSConfig(ctx, address.Region)
	if err != nil {
		return err
	}
	open := func() (err error) {
		j.source, err = sqsdrain.Open(ctx, cfg, address)
		return err
	}
	if err = open(); err != nil && f.follow {
		err = env.RetryUnavailable(ctx, j.s, true, open)
	}
	if err != nil {
		return err
	}
	var t *client.Topic
	err = env.RetryUnavailable(ctx, j.s, f.follow, func() (err error) {
		if t, err = f.topicFor(ctx, env, j.s, topic); err != nil {
			return err
		}
		return j.validateTopic(ctx, t)
	})
	if err != nil {
		return err
	}
	dedup := t.Config.DedupWindow != nil && *t.Config.DedupWindow > 0
	j.notifyRisks(ctx, dedup)
	started := time.Now()
	err = j.drain(ctx, dedup, started)
	return cmp.Or(j.outcome(err), j.printSummary(ctx, started))
}

// notifyRisks reports the settings of the queue and the topic that can repeat, reorder or divert messages.
func (j *sqsImport) notifyRisks(ctx context.Context, dedup bool) {
	if !dedup {
		j.Notify("topic %s has no dedup window, so a message that SQS delivers twice is stored twice; "+
			"to prevent that: spillway topic update %s --dedup-window 1h", j.topic, j.topic)
	}
	switch sub, err := j.s.Client.GetSubscription(ctx, j.topic, record.SQSSubscription); {
	case queue.Is(err, queue.KindNotFound):
		j.Notify("topic %s is not an SQS queue; if SQS clients should receive its messages, call CreateQueue with that name", j.topic)
	case err == nil && j.source.FIFO && (sub.Config.Ordering == nil || *sub.Config.Ordering != client.OrderingKey):
		j.Notify("queue %s is a FIFO queue, but topic %s is a standard queue, which does not deliver groups in order", j.source.Name, j.topic)
	}
	if j.source.HasRedrivePolicy {
		j.Notify("queue %s has a redrive policy: if several runs fail to store a message, SQS moves it to the "+
			"dead-letter queue, and later messages overtake it; to prevent that, remove the policy", j.source.Name)
	}
}

func (j *sqsImport) validateTopic(ctx context.Context, t *client.Topic) error {
	if t.State != "open" {
		return &queue.Error{Op: "import", Subject: j.topic, Kind: queue.KindSealed, Message: "the topic is " + t.State + " and accepts no messages"}
	}
	same, err := j.sourceIs(ctx, t)
	switch {
	case same:
		return exit.Usagef("queue %s is topic %s itself; to import from AWS, pass the queue's URL at AWS", j.source.Name, j.topic)
	case err != nil && !queue.Is(err, queue.KindNotFound):
		return fmt.Errorf("checking that the queue is not the topic itself: %w", err)
	}
	return nil
}

// sourceIs reports whether the source is the topic, served by Spillway's SQS API. Comparing addresses is not enough,
// because a deployment has several and a topic can have links.
func (j *sqsImport) sourceIs(ctx context.Context, t *client.Topic) (bool, error) {
	if j.source.Header.Get(wire.HeaderRequestID) == "" { // not a Spillway server
		return false, nil
	}
	theirs := j.source.Header.Get(wire.HeaderDeployment)
	ours, _ := j.s.DeploymentID(ctx) // Lambda functions have none
	if theirs != "" && ours != "" && theirs != ours {
		return false, nil
	}
	named, err := j.s.Client.GetTopic(ctx, j.source.Name)
	switch {
	case queue.Is(err, queue.KindDenied): // the caller may use t, so this is another topic
		return false, nil
	case err != nil || named.ID != t.ID:
		return false, err
	case theirs != "" && theirs == ours:
		return true, nil
	}
	sub, err := j.s.Client.GetSubscription(ctx, j.topic, record.SQSSubscription)
	return err == nil && sub.CreatedAt.Millis().Time().Unix() == j.source.Created, err
}

func (j *sqsImport) drain(ctx context.Context, dedup bool, started time.Time) error {
	f, report := j.flags, j.Reporter("SQS message", j.s.Endpoint)
	defer report.End()
	extend := time.NewTicker(sqsdrain.ExtendInterval)
	defer extend.Stop()
	o := sqsdrain.Options{
		Dedup: dedup, Follow: f.follow, Receivers: f.receivers, MaxFailed: maxSQSFailures,
		Wait: sqsDrainWait, Grace: j.s.Timeout, Extend: extend.C, MaxIdle: sqsdrain.MaxIdleTime,
		OnIdle: func(r *sqsdrain.Remaining) {
			j.Notify("SQS still counts %d visible messages and %d in flight; waiting up to %s for them or for newer counts",
				r.Visible, r.InFlight, sqsdrain.MaxIdleTime)
		},
		Produce: func(ctx context.Context, messages []client.Message, guard client.Guard) ([]client.Result, error) {
			results, err := j.s.Client.Produce(ctx, j.topic, messages, guard)
			if errors.Is(err, client.ErrTooLarge) && len(messages) == 1 { // a proxy refuses this message, but may pass the others
				return []client.Result{{Err: err}}, nil
			}
			return results, err
		},
		Retry: func(ctx context.Context, call func() error) error {
			return report.RetryUnavailable(ctx, j.s.Timeout, f.follow, call)
		},
		Failed: report.Failed,
		Warn:   func(err error) { j.Warn(err.Error()) },
	}
	if f.follow {
		o.Wait = sqsFollowWait
		// The reporter holds back most failures until the end, which may never come.
		o.Failed = func(id string, err error) {
			j.Notify("SQS message %s stays in SQS until the import is restarted: %s", id, exit.Line(err, j.s.Endpoint))
		}
	}
	if f.failFast {
		o.MaxFailed = 1
	}
	bar := f.StartSpinner(j.Env, false, func() (int64, string) {
		stored := j.counts.Stored.Load()
		return int64(stored), render.MessagesText(stored, j.counts.Failed.Load(), time.Since(started))
	})
	defer bar.End()
	return sqsdrain.Run(ctx, j.source, o, &j.counts)
}

// outcome converts the result of a run to the command's error.
func (j *sqsImport) outcome(err error) error {
	failed := j.counts.Failed.Load()
	partial := &exit.PartialError{Failed: failed, Total: failed + j.counts.Stored.Load(), What: "imported and remain in SQS"}
	if j.source.HasRedrivePolicy {
		partial.What += " (remove the queue's redrive policy before you run the import again)"
	}
	switch left := j.counts.LeftInSQS.Load(); {
	case errors.Is(err, sqsdrain.ErrTooManyFailures):
		partial.What += ", and the import stopped there"
	case err != nil && (!j.flags.follow || !errors.Is(err, exit.ErrInterrupted)): // a signal is the normal end of --follow
		return err
	case failed == 0 && left > 0:
		return &exit.PartialError{
			Failed: left, Total: left + j.counts.Stored.Load(),
			What: "imported, because they are delayed or held by another consumer; run the command again later",
		}
	case failed == 0:
		return nil
	}
	return partial
}

// sqsImportSummary is the JSON summary of an import from SQS.
type sqsImportSummary struct {
	Messages   uint64              `json:"messages"`
	Bytes      uint64              `json:"bytes"`
	Failed     uint64              `json:"failed"`
	Duplicates uint64              `json:"duplicates,omitempty"`
	Seconds    float64             `json:"seconds"`
	Remaining  *sqsdrain.Remaining `json:"remaining,omitempty"`
}

func (j *sqsImport) printSummary(ctx context.Context, started time.Time) (err error) {
	c, elapsed := &j.counts, time.Since(started)
	out := sqsImportSummary{
		Messages: c.Stored.Load(), Bytes: c.Bytes.Load(), Failed: c.Failed.Load(), Duplicates: c.Duplicates.Load(), Seconds: elapsed.Seconds(),
	}
	if !j.flags.follow && ctx.Err() == nil {
		if out.Remaining, err = j.source.Remaining(ctx); err != nil {
			j.Warn("cannot count the messages that are still in SQS: " + err.Error())
		}
	}
	return j.s.PrintResult(j.Stdout, out, func() string {
		if last := c.LastStoredAt.Load(); last != nil {
			elapsed = last.Sub(started) // the final wait for an empty queue would distort the rate
		}
		text := fmt.Sprintf("imported %s, %s in %s\n",
			render.MessagesText(out.Messages, out.Failed, elapsed), units.FormatBytes(float64(out.Bytes)), elapsed.Round(time.Millisecond))
		if out.Duplicates > 0 {
			text += fmt.Sprintf("duplicates, not stored again: %s\n", units.Group(out.Duplicates))
		}
		if r := out.Remaining; r != nil {
			text += fmt.Sprintf("still in SQS: %d visible, %d delayed, %d in flight (SQS's counts can be a minute old)\n", r.Visible, r.Delayed, r.InFlight)
		}
		return text
	})
}
