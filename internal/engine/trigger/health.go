package trigger

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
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

// inCooldown reports whether the target is believed to be down, and gets only probes.
func (d *dispatcher) inCooldown() bool { return d.health.Cooldown > 0 }

// limits returns how many calls may be in flight, and their batch size. Each failure beyond toleratedFailures removes
// one call. During a cooldown the target is probed with single messages, so that an outage uses up the deliveries of
// few messages; claimProbe decides when.
func (d *dispatcher) limits(now queue.Millis) (calls, size int) {
	switch h := &d.health; {
	case !d.active || retryAfterActive(h, now):
		return 0, 0
	case d.inCooldown():
		return d.config.Concurrency, 1
	default:
		return max(1, d.config.Concurrency-max(0, h.Failures-toleratedFailures)), d.config.BatchSize
	}
}

// downUntil returns the end of a period in which no message can be delivered, if that period is too long for a
// dispatcher to wait. Otherwise it returns 0.
func (d *dispatcher) downUntil(now queue.Millis) queue.Millis {
	switch h := &d.health; {
	case retryAfterActive(h, now) && h.DeferredUntil.Sub(now) > maxCooldown:
		return h.DeferredUntil
	case h.ProbeCooldown == maxCooldown && unexpired(h.ProbeAt, now) && !d.fewKeysFail():
		return h.ProbeAt
	}
	return d.distantToken(now)
}

func (d *dispatcher) down(now queue.Millis) bool { return d.downUntil(now) != 0 }

// recordCall updates the health with the outcome of a job's call.
func (d *dispatcher) recordCall(j *job, o *outcome) {
	h, now := &d.health, d.Clock.Millis()
	d.healthRecorded = true
	if o.reason != "" {
		h.LastFailure, h.LastError = now, o.reason
		if o.Response != "" {
			h.LastError += ": " + o.Response
		}
	}
	if j.configModified != d.sub.Trigger.Modified { // the call says nothing about the current target
		return
	}
	if o.Overloaded {
		h.DeferredUntil = now.Add(max(min(o.RetryAfter, MaxRetryAfter), min(h.DeferredUntil.Sub(now), MaxRetryAfter)))
	}
	if j.suspect {
		d.recordSuspect(j, o, now)
	}
	switch {
	case o.Err != nil:
		j.failedInARow, d.sweep.succeededInARow = j.failedInARow+1, 0
		d.recordFailure(j, o, now)
		if o.Throttled || o.Overloaded { // other messages would get the same response
			d.sweep.stop()
		}
	case o.failed == 0 && !o.NoneDelivered && d.continuesSweep(j, now):
		d.recordIsolatedSuccess(j, now)
	default:
		j.failedInARow = 0
		d.recordResponse(j, o, now)
		d.sweep.stop()
	}
}

// recordResponse handles a call that succeeded, although the handler may have reported some or all messages as failed.
func (d *dispatcher) recordResponse(j *job, o *outcome, now queue.Millis) {
	h, wasInCooldown := &d.health, d.inCooldown()
	if h.Cooldown > minCooldown {
		d.Logger.Info("a trigger's target has recovered", "topic", d.m.Name, "subscription", d.sub.Name)
	}
	if wasInCooldown {
		d.backlog.invalidate()
	}
	failures := h.Failures
	*h = recovered(*h)
	if o.failed == len(o.fails) {
		h.Failures = min(failures+countFirstAttempts(j.messages[:1]), toleratedFailures) // shown in the health, but too low to slow the trigger
		return
	}
	h.FailedKeys = d.keysToRemember(wasInCooldown, now)
	if o.NoneDelivered {
		h.Failures = min(failures, toleratedFailures)
	} else {
		h.LastSuccess = now
	}
	d.followSuccess(j, j.messages[:len(o.fails)], now)
	for i := 0; i < len(o.fails) && len(h.FailedKeys) > 0; i++ {
		if !o.fails[i] {
			d.removeFailedKey(consume.KeyHash(j.messages[i].Key))
		}
	}
}

// keysToRemember returns the failed keys that are kept after a success. A fair subscription remembers a key while its
// calls may still be failing, to keep it from using all of the concurrency.
func (d *dispatcher) keysToRemember(wasInCooldown bool, now queue.Millis) (keys []record.FailedKey) {
	for _, key := range d.health.FailedKeys {
		if wasInCooldown && key.At != 0 && key.At >= d.health.LastSuccess {
			key.At = now - 1 // a cooldown has too few calls to keep the entry fresh
		}
		if d.sub.Fair && now.Sub(key.At) <= d.config.Timeout+failedKeyTTL {
			keys = append(keys, key)
		}
	}
	return keys
}

// recordFailure handles a call that failed. It blames the messages rather than the target if the target rejected them,
// if they had failed before, or if another call has succeeded meanwhile.
func (d *dispatcher) recordFailure(j *job, o *outcome, now queue.Millis) {
	h := &d.health
	if len(o.fails) == 1 && d.amongBadMessages(now) {
		d.neighbors.markBad(j.messages[0].ID)
	}
	blamesMessages := o.Rejected && h.Rejections < maxRejections
	if j.swept && d.inCooldown() && !blamesMessages { // a sweep affects neither its messages nor the regular probes
		h.Failures++
		o.uncounted, o.noDelay = true, true
		return
	}
	d.recordFailedKeys(j, j.messages[:len(o.fails)], now)
	isEvidence := h.LastSuccess <= j.started && (o.Throttled || j.messages[0].Attempt == 1 && !d.repeatsFailure(j))
	switch {
	case blamesMessages && isEvidence && !j.isSplit():
		h.Rejections++
	case !blamesMessages && (isEvidence || d.inCooldown()):
		h.Failures++
	}
	switch {
	case !d.inCooldown() && h.Failures > toleratedFailures && d.running == d.runningSuspects():
		h.Cooldown, h.RetryAt = minCooldown, now.Add(minCooldown)
		h.ProbeCooldown, h.ProbeAt = h.Cooldown, h.RetryAt
		d.startSweep(now)
	case d.inCooldown() && j.probe != noScope && !blamesMessages:
		if h.Cooldown == minCooldown { // among bad messages, many cooldowns end before their first regular probe
			d.Logger.Warn("a trigger's target keeps failing and is in cooldown", "topic", d.m.Name, "subscription", d.sub.Name)
		}
		h.Cooldown = min(2*h.Cooldown, maxCooldown)
		h.RetryAt = now.Add(h.Cooldown)
		if j.neverFailed {
			h.ProbeCooldown = min(max(2*h.ProbeCooldown, minCooldown), maxCooldown)
			h.ProbeAt = now.Add(h.ProbeCooldown)
		}
		// Early probes are made for the sake of good messages, and must not add dead letters to an outage.
		o.uncounted = o.uncounted || j.early && d.sub.DeadLetters()
		d.startSweep(now)
	}
}

// recordFailedKeys records the keys of a failed call. A call with several keys does not show which one is to blame, so
// it never makes a key count as failing.
func (d *dispatcher) recordFailedKeys(j *job, messages []Message, now queue.Millis) {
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
		key := d.removeFailedKey(hash)
		switch {
		case j.probe == otherKeys && !j.neverFailed:
			key.Retried = true
		case len(hashes) == 1 || key.Failures == 0:
			key.Failures = min(key.Failures+1, failingAfter)
		}
		if len(hashes) == 1 {
			key.At = now
		}
		kept := d.health.FailedKeys
		d.health.FailedKeys = slices.Concat(kept[max(0, len(kept)+1-maxFailedKeys):], []record.FailedKey{key})
	}
}

// removeFailedKey removes a key from the health and returns its entry, or a new entry. It copies the list, because
// stored records share it.
func (d *dispatcher) removeFailedKey(hash uint64) record.FailedKey {
	keys := d.health.FailedKeys
	i := slices.IndexFunc(keys, func(k record.FailedKey) bool { return k.Hash == hash })
	if i < 0 {
		return record.FailedKey{Hash: hash}
	}
	d.health.FailedKeys = slices.Concat(keys[:i], keys[i+1:])
	return keys[i]
}

// failedKeys returns the hashes of the failed keys that match.
func (d *dispatcher) failedKeys(match func(record.FailedKey) bool) (hashes []uint64) {
	for _, key := range d.health.FailedKeys {
		if match(key) {
			hashes = append(hashes, key.Hash)
		}
	}
	return hashes
}

// failingKeys returns the keys of a fair subscription whose messages are expected to fail.
func (d *dispatcher) failingKeys() []uint64 {
	return d.failedKeys(func(k record.FailedKey) bool { return d.sub.Fair && k.Failures >= failingAfter })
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
