package trigger

import (
	"cmp"
	"log/slog"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// toleratedFailures is how many consecutive calls may fail without consequence: some messages fail at any target.
	toleratedFailures = 4
	// maxRejections is how many first attempts a target may reject in a row before further rejections count as
	// failures.
	maxRejections = 300
	// A cooldown doubles from minCooldown to maxCooldown. A dispatcher exits rather than wait for maxCooldown.
	minCooldown = time.Second
	maxCooldown = 30 * time.Second
	// maxFailedKeys bounds the keys in the stored health.
	maxFailedKeys = 32
	// failedKeyTTL is how long a key is remembered after its last failure, in addition to the call timeout.
	failedKeyTTL = time.Minute
	// failingAfter is how many failed first attempts in a row make a key count as failing. One may be a single bad
	// message.
	failingAfter = 2
)

// targetHealth judges from the outcomes of calls whether a target works, and limits the calls to one that does not.
type targetHealth struct {
	clock  queue.Clock
	logger *slog.Logger
	view   *triggerView
	lease  *lease

	record.TriggerHealth
	// recorded is set once a call or an undeliverable message has been recorded. From then on the stored health is no
	// longer adopted.
	recorded bool
	// lastCallQuick is set if the last call was shorter than quickCall.
	lastCallQuick bool
	// hadSlowCall is set once a call has taken longer.
	hadSlowCall bool
}

// recovered returns the health after a successful call. A Retry-After still applies, because the call may have started
// before it.
func recovered(h record.TriggerHealth) record.TriggerHealth {
	h.Failures, h.Rejections, h.Cooldown, h.RetryAt, h.ProbeCooldown, h.ProbeAt = 0, 0, 0, 0, 0, 0
	return h
}

// reconfigured returns the health after the trigger's config has changed.
func reconfigured(h record.TriggerHealth) record.TriggerHealth {
	h.DeferredUntil, h.FailedKeys = 0, nil
	return recovered(h)
}

// retryAfterActive reports whether the target's Retry-After applies. One that ends impossibly late was stored by a
// process with a wrong clock, and is ignored.
func retryAfterActive(h *record.TriggerHealth, now queue.Millis) bool {
	return now < h.DeferredUntil && h.DeferredUntil <= now.Add(MaxRetryAfter+horizon)
}

// deferred reports whether a Retry-After forbids all calls.
func (h *targetHealth) deferred(now queue.Millis) bool {
	return retryAfterActive(&h.TriggerHealth, now)
}

// reconfigure forgets the failures under the trigger's previous config.
func (h *targetHealth) reconfigure() { h.TriggerHealth = reconfigured(h.TriggerHealth) }

// inCooldown reports whether the target is believed to be down, and gets only probes.
func (h *targetHealth) inCooldown() bool { return h.Cooldown > 0 }

// limits returns how many calls may be in flight, and their batch size. Each failure beyond toleratedFailures removes
// one call. During a cooldown the target is probed with single messages, so that an outage uses up the deliveries of
// few messages; claimProbe decides when.
func (h *targetHealth) limits(now queue.Millis) (calls, size int) {
	switch {
	case !h.view.active || h.deferred(now):
		return 0, 0
	case h.inCooldown():
		return h.view.config.Concurrency, 1
	default:
		return max(1, h.view.config.Concurrency-max(0, h.Failures-toleratedFailures)), h.view.config.BatchSize
	}
}

// downUntil returns the end of a period in which no message can be delivered, if that period is too long for a
// dispatcher to wait. Otherwise it returns 0.
func (h *targetHealth) downUntil(now queue.Millis) queue.Millis {
	switch {
	case h.deferred(now) && h.DeferredUntil.Sub(now) > maxCooldown:
		return h.DeferredUntil
	case h.ProbeCooldown == maxCooldown && unexpired(h.ProbeAt, now) && !h.fewKeysFail():
		return h.ProbeAt
	}
	return 0
}

// recordUndeliverable records why a message was released without a call.
func (h *targetHealth) recordUndeliverable(reason string, now queue.Millis) {
	h.recordReason(&outcome{reason: reason}, now)
}

// recordReason records the error of a call, if it had one.
func (h *targetHealth) recordReason(o *outcome, now queue.Millis) {
	h.recorded = true
	if reason := cmp.Or(o.resultReason, o.reason); reason != "" {
		h.LastFailure, h.LastError = now, reason
		if o.Response != "" {
			h.LastError += ": " + o.Response
		}
	}
}

// deferCalls applies a Retry-After to all calls.
func (h *targetHealth) deferCalls(wait time.Duration, now queue.Millis) {
	h.DeferredUntil = now.Add(min(max(wait, h.DeferredUntil.Sub(now)), MaxRetryAfter))
}

// recordIsolatedSuccess handles a success that does not end the cooldown. The regular probes start over.
func (h *targetHealth) recordIsolatedSuccess(now queue.Millis) {
	soon := now.Add(minCooldown)
	h.LastSuccess = now
	h.Failures = toleratedFailures + 1
	h.Cooldown, h.RetryAt = minCooldown, min(h.RetryAt, soon)
	h.ProbeCooldown, h.ProbeAt = minCooldown, min(h.ProbeAt, soon)
}

// recordResponse handles a call that succeeded, although the handler may have reported some or all messages as failed.
func (h *targetHealth) recordResponse(j *job, o *outcome, now queue.Millis) {
	wasInCooldown := h.inCooldown()
	if h.Cooldown > minCooldown {
		h.logger.Info("a trigger's target has recovered", "topic", h.view.m.Name, "subscription", h.view.sub.Name)
	}
	failures := h.Failures
	h.TriggerHealth = recovered(h.TriggerHealth)
	if o.faults() == len(o.fails) {
		h.Failures = min(failures+countFirstAttempts(j.messages[:1]), toleratedFailures) // shown in the health, but too low to slow the trigger
		return
	}
	h.FailedKeys = h.keysToRemember(wasInCooldown, now)
	if o.NoneDelivered {
		h.Failures = min(failures, toleratedFailures)
	} else {
		h.LastSuccess = now
	}
	for i := 0; i < len(o.fails) && len(h.FailedKeys) > 0; i++ {
		if !o.fails[i] {
			h.removeFailedKey(consume.KeyHash(j.messages[i].Key))
		}
	}
}

// keysToRemember returns the failed keys that are kept after a success. A fair subscription remembers a key while its
// calls may still be failing, to keep it from using all of the concurrency.
func (h *targetHealth) keysToRemember(wasInCooldown bool, now queue.Millis) (keys []record.FailedKey) {
	for _, key := range h.FailedKeys {
		if wasInCooldown && key.At != 0 && key.At >= h.LastSuccess {
			key.At = now - 1 // a cooldown has too few calls to keep the entry fresh
		}
		if h.view.sub.Fair && now.Sub(key.At) <= h.view.config.Timeout+failedKeyTTL {
			keys = append(keys, key)
		}
	}
	return keys
}

// recordFailure handles a call that failed. It blames the messages rather than the target if the target rejected them,
// if they had failed before, or if another call has succeeded meanwhile.
// No cooldown starts while undecided says that calls are running which may yet succeed. The result reports whether a
// cooldown has started or was extended.
func (h *targetHealth) recordFailure(j *job, o *outcome, now queue.Millis, undecided bool) (cooled bool) {
	blamesMessages := o.Rejected && h.Rejections < maxRejections
	if j.swept && h.inCooldown() && !blamesMessages { // a sweep affects neither its messages nor the regular probes
		h.Failures++
		o.uncounted, o.noDelay = true, true
		return false
	}
	h.recordFailedKeys(j, j.messages[:len(o.fails)], now)
	isEvidence := h.LastSuccess <= j.started && (o.Throttled || j.messages[0].Attempt == 1 && !h.repeatsFailure(j))
	switch {
	case blamesMessages && isEvidence && !j.isSplit():
		h.Rejections++
	case !blamesMessages && (isEvidence || h.inCooldown()):
		h.Failures++
	}
	switch {
	case !h.inCooldown() && h.Failures > toleratedFailures && !undecided:
		h.Cooldown, h.RetryAt = minCooldown, now.Add(minCooldown)
		h.ProbeCooldown, h.ProbeAt = h.Cooldown, h.RetryAt
		return true
	case h.inCooldown() && j.probe != noScope && !blamesMessages:
		if h.Cooldown == minCooldown { // among bad messages, many cooldowns end before their first regular probe
			h.logger.Warn("a trigger's target keeps failing and is in cooldown", "topic", h.view.m.Name, "subscription", h.view.sub.Name)
		}
		h.Cooldown = min(2*h.Cooldown, maxCooldown)
		h.RetryAt = now.Add(h.Cooldown)
		if j.neverFailed {
			h.ProbeCooldown = min(max(2*h.ProbeCooldown, minCooldown), maxCooldown)
			h.ProbeAt = now.Add(h.ProbeCooldown)
		}
		// Early probes are made for the sake of good messages, and must not add dead letters to an outage.
		o.uncounted = o.uncounted || j.early && h.view.sub.DeadLetters()
		return true
	}
	return false
}

// recordFailedKeys records the keys of a failed call. A call with several keys does not show which one is to blame, so
// it never makes a key count as failing.
func (h *targetHealth) recordFailedKeys(j *job, messages []Message, now queue.Millis) {
	if messages[0].Attempt > 1 && j.probe != otherKeys {
		return
	}
	var hashes []uint64
	for i := 0; i < len(messages) && len(hashes) < maxFailedKeys; i++ {
		if hash := consume.KeyHash(messages[i].Key); !slices.Contains(hashes, hash) {
			hashes = append(hashes, hash)
		}
	}
	for _, hash := range hashes {
		key := h.removeFailedKey(hash)
		switch {
		case j.probe == otherKeys && !j.neverFailed:
			key.Retried = true
		case len(hashes) == 1 || key.Failures == 0:
			key.Failures = min(key.Failures+1, failingAfter)
		}
		if len(hashes) == 1 {
			key.At = now
		}
		kept := h.FailedKeys
		h.FailedKeys = slices.Concat(kept[max(0, len(kept)+1-maxFailedKeys):], []record.FailedKey{key})
	}
}

// removeFailedKey removes a key from the health and returns its entry, or a new entry. It copies the list, because
// stored records share it.
func (h *targetHealth) removeFailedKey(hash uint64) record.FailedKey {
	keys := h.FailedKeys
	i := slices.IndexFunc(keys, func(k record.FailedKey) bool { return k.Hash == hash })
	if i < 0 {
		return record.FailedKey{Hash: hash}
	}
	h.FailedKeys = slices.Concat(keys[:i], keys[i+1:])
	return keys[i]
}

// failedKeys returns the hashes of the failed keys that match.
func (h *targetHealth) failedKeys(match func(record.FailedKey) bool) (hashes []uint64) {
	for _, key := range h.FailedKeys {
		if match(key) {
			hashes = append(hashes, key.Hash)
		}
	}
	return hashes
}

// failingKeys returns the keys of a fair subscription whose messages are expected to fail.
func (h *targetHealth) failingKeys() []uint64 {
	return h.failedKeys(func(k record.FailedKey) bool { return h.view.sub.Fair && k.Failures >= failingAfter })
}

// keysFailedAlone counts the keys that have failed in a single-key call since the last success.
func (h *targetHealth) keysFailedAlone() int {
	return len(h.failedKeys(func(k record.FailedKey) bool { return k.At != 0 && k.At >= h.LastSuccess }))
}

// fewKeysFail reports whether the failures of a fair subscription may be caused by a few keys rather than the target.
func (h *targetHealth) fewKeysFail() bool { return h.view.sub.Fair && h.keysFailedAlone() <= fewKeys }

func (h *targetHealth) succeededRecently(now queue.Millis) bool {
	return !elapsed(max(h.LastSuccess, h.lease.state.LastSuccess), recentSuccess, now) // perhaps in another dispatcher
}

// countFirstAttempts counts the messages that are being delivered for the first time.
func countFirstAttempts(messages []Message) (n int) {
	for i := range messages {
		if messages[i].Attempt == 1 {
			n++
		}
	}
	return n
}
