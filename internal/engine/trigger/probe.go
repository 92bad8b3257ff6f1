package trigger

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A target in cooldown may be down, or may only have received bad messages. Probes find out which. Each scope of
// messages has its own schedule, so that failures in a wider scope never delay a narrower one
// (docs/internals/decisions/0051).

// scope is the set of messages that a claim may take. Each scope includes the ones before it.
type scope int

const (
	noScope scope = iota
	// otherKeys are the messages of keys that are not failing. They are probed at once as long as fewKeysFail is true.
	otherKeys
	// neverFailedMessages have not failed before. They are probed from the health's ProbeAt on.
	neverFailedMessages
	// allMessages are probed from the health's RetryAt on.
	allMessages
)

// fewKeys is how many keys of a fair subscription may fail before the target is blamed instead. Each costs up to three
// extra probes.
const fewKeys = 8

// search is one claim in a sequence that stops at the first claim to find messages. A nil selector matches any message.
type search struct {
	scope    scope
	selector *consume.Selector
}

// keysFailedAlone counts the keys that have failed in a single-key call since the last success.
func (d *dispatcher) keysFailedAlone() int {
	return len(d.failedKeys(func(k record.FailedKey) bool { return k.At != 0 && k.At >= d.health.LastSuccess }))
}

// fewKeysFail reports whether the failures of a fair subscription may be caused by a few keys rather than the target.
func (d *dispatcher) fewKeysFail() bool { return d.sub.Fair && d.keysFailedAlone() <= fewKeys }

// probeScope returns the widest scope that may be probed now. A probe that hangs blocks only its own scope and wider
// ones.
func (d *dispatcher) probeScope(now queue.Millis) scope {
	var probes [allMessages + 1]int
	for _, j := range d.jobs {
		if j.claiming && !j.swept {
			return noScope
		}
		probes[j.probe]++
	}
	switch h := &d.health; {
	case !unexpired(h.RetryAt, now) && len(d.jobs) == d.sweptJobs() && len(d.foreign) == 0:
		return allMessages
	case !unexpired(h.ProbeAt, now) && probes[otherKeys]+probes[neverFailedMessages] == 0:
		return neverFailedMessages
	case d.fewKeysFail() && d.keysFailedAlone()+probes[otherKeys] <= fewKeys:
		return otherKeys
	}
	return noScope
}

// probeSearches returns the searches for a probe within a scope, starting with the messages most likely to succeed.
func (d *dispatcher) probeSearches(widest scope) (searches []search) {
	var skippable []uint64
	add := func(s scope, neverFailed bool, except ...[]uint64) {
		selector := &consume.Selector{ExceptFailed: neverFailed, ExceptKeys: slices.Concat(except...), Probe: true, SkippableKeys: skippable}
		repeats := slices.ContainsFunc(searches, func(o search) bool {
			return o.scope == s && o.selector.ExceptFailed == neverFailed && slices.Equal(o.selector.ExceptKeys, selector.ExceptKeys)
		})
		if s <= widest && !repeats {
			searches = append(searches, search{s, selector})
		}
	}
	// Messages without a key have nothing in common, except that a fair subscription treats them as one more key.
	failed := d.failedKeys(func(k record.FailedKey) bool { return k.Hash != 0 || d.sub.Fair })
	if d.fewKeysFail() {
		var busy []uint64
		for _, j := range d.jobs {
			if j.probe == otherKeys {
				busy = append(busy, consume.KeyHash(j.messages[0].Key))
			}
		}
		add(otherKeys, true, failed, busy)
		add(otherKeys, true, d.failingKeys(), busy)
		// A good message may have failed only because it shared a batch with another key.
		add(otherKeys, false, d.failingKeys(), busy, d.failedKeys(func(k record.FailedKey) bool { return k.Retried }))
	}
	add(neverFailedMessages, true, failed)
	skippable = failed // the remaining searches choose among the messages of failed keys
	add(neverFailedMessages, true, failed[max(0, len(failed)-1):])
	add(neverFailedMessages, true)
	if widest == allMessages {
		searches = append(searches, search{scope: allMessages})
	}
	return searches
}

// claimProbe claims one message during a cooldown, if a probe is due and the dispatcher has fewer than calls jobs.
func (d *dispatcher) claimProbe(ctx context.Context, now queue.Millis, calls int) {
	widest := d.probeScope(now)
	if widest == noScope || len(d.jobs) >= calls || !d.foreignCounted && d.backlog.claimed {
		return
	}
	// Each probe of a sweep makes a message claimable again, which is no reason to repeat a search that found nothing.
	if d.sweeping(now) && d.backlog.emptyScope >= widest && !elapsed(d.backlog.onlySuspectsAt, recheckInterval, now) {
		return
	}
	d.backlog.widen(widest)
	if d.backlog.ready > 0 {
		j := &job{probe: widest, early: widest != allMessages}
		d.claimFor(ctx, j, 1, d.probeSearches(widest))
		d.jobs = append(d.jobs, j)
	}
}

// probeWait returns when a wider scope may be probed, if the last claim found nothing in a narrower one and the wait is
// too long for a dispatcher. Otherwise it returns 0. A commit must still wake a dispatcher, so no marks are left in
// place for this wait.
func (d *dispatcher) probeWait(now queue.Millis) queue.Millis {
	switch h := &d.health; {
	case d.backlog.emptyScope == noScope || h.Cooldown != maxCooldown:
		return 0
	case !unexpired(h.ProbeAt, now):
		return h.RetryAt
	case h.ProbeCooldown == maxCooldown:
		return h.ProbeAt
	}
	return 0
}
