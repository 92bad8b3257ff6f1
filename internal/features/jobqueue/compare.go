package jobqueue

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file compares a job queue with the settings that a request names (docs/reference/job-queues.md#changing-a-setting-in-code).

// verdict says what becomes of a named setting.
type verdict int

const (
	// inForce: the queue has the value, and there is nothing to store.
	inForce verdict = iota
	// toNote: the queue has the value, but code names it for the first time.
	toNote
	toApply
	// kept: the queue keeps another value, and the caller is told why.
	kept
	refused
)

// namedSetting is the verdict on a setting. have is its row for the queue, and want that for the request.
type namedSetting struct {
	have, want topics.Setting
	verdict    verdict
	// reason completes the report of a value that is not in force.
	reason string
}

func (n namedSetting) isPending() bool { return n.verdict == toNote || n.verdict == toApply }

// judge returns the verdict on a named setting of a queue that is not declared.
func (h settingHistory) judge(have, want topics.Setting, now queue.Millis) namedSetting {
	n, current := namedSetting{have: have, want: want}, have.Fingerprint()
	last := h.lastNamed(current)
	isCurrent, isLastNamed, isRecent := want.Accepts(current), slices.ContainsFunc(last, want.Accepts), h.isRecent(want, now)
	switch {
	case isCurrent && isLastNamed && (len(last) == 1 || isRecent):
		n.verdict = inForce
	case isCurrent:
		n.verdict = toNote
	case isLastNamed:
		n.verdict, n.reason = kept, "an operator or a declaration has changed it"
	case isRecent && want.FollowsCode:
		until := h.lastReplaced(want.Accepts).Add(keepReplacedOut).Time().UTC().Format(time.RFC3339)
		n.verdict, n.reason = kept, "that value was replaced, and is not applied again before "+until
	case isRecent:
		n.verdict, n.reason = kept, "that value was replaced"
	case want.FollowsCode:
		n.verdict, n.reason = toApply, "changing it needs the right admin"
	default:
		n.verdict = refused
	}
	return n
}

// judgeAll returns the verdicts on the named settings of a table, except for those that are inForce.
func (h settingHistory) judgeAll(have, want []topics.Setting, now queue.Millis) (named []namedSetting) {
	for i := range want {
		if _, isSet := want[i].Field.Value(); !isSet {
			continue
		}
		if n := h.judge(have[i], want[i], now); n.verdict != inForce {
			named = append(named, n)
		}
	}
	return named
}

// keep withdraws the settings that were to be applied.
func keep(named []namedSetting, reason string) {
	for i := range named {
		if named[i].verdict == toApply {
			named[i].verdict, named[i].reason = kept, reason
		}
	}
}

// comparison has the verdicts on the settings of a job queue's topic and of its subscription. None of them is refused.
type comparison struct{ jobs, workers []namedSetting }

// NeedsUpdate reports whether Create would store something for the request that has opened the queue.
func (q Queue) NeedsUpdate() bool {
	return slices.ContainsFunc(slices.Concat(q.named.jobs, q.named.workers), namedSetting.isPending)
}

// Difference describes the named settings that are not in force, or is empty. name is that of the request.
func (q Queue) Difference(name string) string {
	var diffs []string
	for _, n := range slices.Concat(q.named.jobs, q.named.workers) {
		if n.verdict != toNote {
			diffs = append(diffs, n.want.DifferenceFrom(n.have)+" ("+n.reason+")")
		}
	}
	if len(diffs) == 0 {
		return ""
	}
	return fmt.Sprintf("job queue %s keeps %s; to change that now, use: spillway job-queue update %[1]s", name, strings.Join(diffs, "; "))
}

// compare compares a queue with the settings that a request names. Unlike the creation of a subscription, it compares no
// omitted ordering: those who submit jobs need not know how they are run.
func (s *Service) compare(ctx context.Context, name string, q Queue, request wire.JobQueueConfig) (c comparison, err error) {
	if err := matchBackfill(name, q, request.Backfill); err != nil {
		return c, err
	}
	if c.jobs, err = s.compareJobs(name, q, patchOfConfig(request.Topic)); err != nil {
		return c, err
	}
	if q.Workers != nil {
		if c.workers, err = s.compareWorkers(ctx, name, q, request.Subscription); err != nil {
			return c, err
		}
	}
	if !slices.ContainsFunc(slices.Concat(c.jobs, c.workers), func(n namedSetting) bool { return n.verdict == toApply }) {
		return c, nil
	}
	const reason = "the queue follows its declaration in a configuration file or stack"
	declared, err := s.declaredParts(ctx, q)
	if declared.jobs {
		keep(c.jobs, reason)
	}
	if declared.workers {
		keep(c.workers, reason)
	}
	return c, err
}

func (s *Service) compareJobs(name string, q Queue, patch wire.TopicPatch) ([]namedSetting, error) {
	have := q.Topic.Config
	want, err := topics.PatchConfig(have, patch)
	if err != nil {
		return nil, err
	}
	named := settingHistory(q.Topic.SettingHistory()).judgeAll(jobsSettings(&have, wire.TopicPatch{}), jobsSettings(&want, patch), s.Clock.Millis())
	return named, refusal(name, queue.CodeTopicExists, named, topics.AttributeDifferences(have, want))
}

func (s *Service) compareWorkers(ctx context.Context, name string, q Queue, request wire.SubscriptionConfig) ([]namedSetting, error) {
	stored := q.Subscriptions[wire.JobQueueSubscription]
	if stored.JobQueue {
		if err := checkWorkersRequest(&request); err != nil {
			return nil, err
		}
	}
	have := stored.SubscriptionConfig
	want, err := topics.NewSubscriptionConfig(OverlaySettings(topics.ExportSubscriptionConfig(&have), request))
	if err != nil {
		return nil, err
	}
	if stored.JobQueue && request.MaxLatency != nil {
		fillMaxLatency(&want, q.Mark.Backfill)
	}
	layout := *stored // with the requested values of the settings that have no history
	layout.Ordering, layout.Filter = want.Ordering, want.Filter
	layout.ResultTopic, layout.DeadLetterTopic, layout.CompletionTopic = want.ResultTopic, want.DeadLetterTopic, want.CompletionTopic
	for _, c := range Companions() { // the comparison would reveal whether another tenant's topic exists
		if other := layout.Reference(c.Role).Name; other != stored.Reference(c.Role).Name && !catalog.CallerOf(ctx).Visible.Covers(other) {
			return nil, &queue.Error{Kind: queue.KindDenied, Code: queue.CodeForbidden, Message: fmt.Sprintf("the token has no right for %q", other)}
		}
	}
	request.Start = nil
	_, diffs, err := s.Topics.CompareExistingSubscription(ctx, q.Map, stored, &layout, request)
	if err != nil {
		return nil, err
	}
	if want.Ordering != have.Ordering {
		return nil, &queue.Error{
			Op: "open job queue", Subject: name, Kind: queue.KindExists, Code: queue.CodeSubscriptionExists,
			Message: fmt.Sprintf("job queue %s has %s; not even spillway job-queue update can change its ordering, so name the one that it has, "+
				"or create another queue", name, strings.Join(diffs, "; ")),
		}
	}
	history := settingHistory(q.Topic.SettingHistory())
	named := history.judgeAll(workersSettings(&have, wire.SubscriptionConfig{}), workersSettings(&want, request), s.Clock.Millis())
	return named, refusal(name, queue.CodeSubscriptionExists, named, diffs)
}

// refusal returns an Exists error if a named setting is refused, or if there are other differences.
func refusal(name string, code queue.Code, named []namedSetting, diffs []string) error {
	for _, n := range named {
		if n.verdict == refused {
			diffs = append(diffs, n.want.DifferenceFrom(n.have))
		}
	}
	if len(diffs) == 0 {
		return nil
	}
	return &queue.Error{
		Op: "open job queue", Subject: name, Kind: queue.KindExists, Code: code,
		Message: fmt.Sprintf("job queue %s has %s; opening a queue changes only its limits, rates and retries, so name the value that it has, "+
			"or first change it with: spillway job-queue update %[1]s", name, strings.Join(diffs, "; ")),
	}
}

func matchBackfill(name string, q Queue, want *wire.BackfillConfig) error {
	have, difference := q.Mark, "the same number, but with other bodies, keys, headers or order"
	switch {
	case want == nil:
		return nil
	case !have.Backfill || q.Via != "":
		return notJobQueue(name, "backfill")
	case want.RetryOf != "" && have.RetryOf == "":
		return conflict(name, "backfill %s exists, but is not a retry", name)
	case want.Jobs != have.Jobs:
		difference = fmt.Sprint(want.Jobs)
	case want.Checksum == have.Checksum:
		return nil
	}
	return conflict(name, "the jobs have changed: backfill %s began with %d, and this run has %s; "+
		"resume it with the original input and flags, or choose another name", name, have.Jobs, difference)
}
