package trigger

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// patience is how many calls may fail in a row without consequence: some messages fail at any target.
	patience = 4
	// maxRejections is how many first attempts a target may reject in a row before further rejections count as failures.
	maxRejections = 300
	// A rest doubles from firstRest to lastRest. No dispatcher stays through the last one.
	firstRest = time.Second
	lastRest  = 30 * time.Second
	// maxFailedKeys bounds the keys in the stored health.
	maxFailedKeys = 32
	// failedKeyLife is how long a key is remembered after its last failure, beyond the timeout of a call.
	failedKeyLife = time.Minute
	// failingAfter is how many failed first attempts in a row make a key count as failing. One may be a single bad message.
	failingAfter = 2
)

// recovered is the health after the target has handled a call. A Retry-After still applies: the call may have begun before it.
func recovered(h record.TriggerHealth) record.TriggerHealth {
	h.Failures, h.Rejections, h.Cooldown, h.RetryAt, h.ProbeCooldown, h.ProbeAt = 0, 0, 0, 0, 0, 0
	return h
}

// reconfigured is the health after the trigger's config has changed.
func reconfigured(h record.TriggerHealth) record.TriggerHealth {
	h.DeferredUntil, h.FailedKeys = 0, nil
	return recovered(h)
}

// deferred reports whether the target's Retry-After applies. One that ends later than any can was stored by a wrong clock.
func deferred(h *record.TriggerHealth, now queue.Millis) bool {
	return now < h.DeferredUntil && h.DeferredUntil <= now.Add(MaxRetryAfter+horizon)
}

// resting reports whether the target is believed to be down, and gets only probes.
func (d *dispatcher) resting() bool { return d.health.Cooldown > 0 }

// allowed is how many calls may be under way, and of what size. Each failure takes one call away. A resting target is probed with
// single messages, so that an outage uses up the deliveries of few; claimProbe decides when.
func (d *dispatcher) allowed(now queue.Millis) (calls, size int) {
	switch h := &d.health; {
	case !d.active || deferred(h, now):
		return 0, 0
	case d.resting():
		return d.config.Concurrency, 1
	default:
		return max(1, d.config.Concurrency-max(0, h.Failures-patience)), d.config.BatchSize
	}
}

// downUntil is the end of a wait in which no message can be delivered, if it is too long for a dispatcher to stay; otherwise 0.
func (d *dispatcher) downUntil(now queue.Millis) queue.Millis {
	switch h := &d.health; {
	case deferred(h, now) && h.DeferredUntil.Sub(now) > lastRest:
		return h.DeferredUntil
	case h.ProbeCooldown == lastRest && holds(h.ProbeAt, now) && !d.fewKeysFail():
		return h.ProbeAt
	}
	return 0
}

func (d *dispatcher) down(now queue.Millis) bool { return d.downUntil(now) != 0 }

// recordCall enters the outcome of a job's call in the health.
func (d *dispatcher) recordCall(j *job, o *outcome) {
	h, now := &d.health, d.Clock.Millis()
	if d.called = true; o.reason != "" {
		h.LastFailure, h.LastError = now, o.reason
	}
	if j.configModified != d.sub.Trigger.Modified { // the call says nothing about the present target
		return
	}
	if o.Overloaded {
		h.DeferredUntil = now.Add(max(min(o.RetryAfter, MaxRetryAfter), min(h.DeferredUntil.Sub(now), MaxRetryAfter)))
	}
	if j.suspect {
		d.recordSuspect(j, o, now)
	}
	if o.Err == nil {
		d.recordResponse(j, o, now)
	} else {
		d.recordFailure(j, o, now)
	}
}

// recordResponse handles a call that succeeded, though the handler may have named some or all of its messages as failed.
func (d *dispatcher) recordResponse(j *job, o *outcome, now queue.Millis) {
	h, wasResting := &d.health, d.resting()
	if wasResting {
		d.Logger.Info("a trigger's target has recovered", "topic", d.m.Name, "subscription", d.sub.Name)
		d.supply.doubt()
	}
	failures := h.Failures
	if *h = recovered(*h); o.failed == len(o.fails) {
		h.Failures = min(failures+fresh(j.messages[:1]), patience) // it shows, and slows nothing
		return
	}
	h.FailedKeys = d.keysToRemember(wasResting, now)
	h.LastSuccess = now
	for i := 0; i < len(o.fails) && len(h.FailedKeys) > 0; i++ {
		if !o.fails[i] {
			d.takeFailedKey(consume.KeyHash(j.messages[i].Key))
		}
	}
}

// keysToRemember are the failed keys that outlast a success. A fair subscription remembers a key while its calls may still be failing,
// to keep it from using all of the concurrency.
func (d *dispatcher) keysToRemember(wasResting bool, now queue.Millis) (keys []record.FailedKey) {
	for _, key := range d.health.FailedKeys {
		if wasResting && key.At != 0 && key.At >= d.health.LastSuccess {
			key.At = now - 1 // a rest has too few calls to renew it
		}
		if d.sub.Fair && now.Sub(key.At) <= d.config.Timeout+failedKeyLife {
			keys = append(keys, key)
		}
	}
	return keys
}

// recordFailure handles a call that failed. The failure is held against the messages, not the target, if the target has rejected
// them, they had failed before, or another call has succeeded meanwhile.
func (d *dispatcher) recordFailure(j *job, o *outcome, now queue.Millis) {
	h := &d.health
	d.recordFailedKeys(j, j.messages[:len(o.fails)], now)
	isEvidence := h.LastSuccess <= j.began && (o.Throttled || j.messages[0].Attempt == 1)
	blamesMessages := o.Rejected && h.Rejections < maxRejections
	switch {
	case blamesMessages && isEvidence:
		h.Rejections++
	case !blamesMessages && (isEvidence || d.resting()):
		h.Failures++
	}
	switch {
	case !d.resting() && h.Failures > patience && d.running == d.runningSuspects():
		d.Logger.Warn("a trigger's target keeps failing, and is called less", "topic", d.m.Name, "subscription", d.sub.Name)
		h.Cooldown, h.RetryAt = firstRest, now.Add(firstRest)
		h.ProbeCooldown, h.ProbeAt = h.Cooldown, h.RetryAt
	case d.resting() && j.probe != noScope && !blamesMessages:
		h.Cooldown = min(2*h.Cooldown, lastRest)
		if h.RetryAt = now.Add(h.Cooldown); j.untried {
			h.ProbeCooldown = min(max(2*h.ProbeCooldown, firstRest), lastRest)
			h.ProbeAt = now.Add(h.ProbeCooldown)
		}
		// Early probes are made for the sake of good messages, and must not add dead letters to an outage.
		o.uncounted = o.uncounted || j.early && d.sub.DeadLetters()
	}
}

// recordFailedKeys notes the keys of a failed call. A call with several keys does not tell which is to blame, so it never makes a key
// count as failing.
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
		key := d.takeFailedKey(hash)
		switch {
		case j.probe == otherKeys && !j.untried:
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

// takeFailedKey removes a key from the health and returns its entry, or a new one. It copies the list, which stored records share.
func (d *dispatcher) takeFailedKey(hash uint64) record.FailedKey {
	keys := d.health.FailedKeys
	i := slices.IndexFunc(keys, func(k record.FailedKey) bool { return k.Hash == hash })
	if i < 0 {
		return record.FailedKey{Hash: hash}
	}
	d.health.FailedKeys = slices.Concat(keys[:i], keys[i+1:])
	return keys[i]
}

// failedKeys lists the hashes of the failed keys that match.
func (d *dispatcher) failedKeys(match func(record.FailedKey) bool) (hashes []uint64) {
	for _, key := range d.health.FailedKeys {
		if match(key) {
			hashes = append(hashes, key.Hash)
		}
	}
	return hashes
}

// failingKeys lists the keys of a fair subscription whose messages are expected to fail.
func (d *dispatcher) failingKeys() []uint64 {
	return d.failedKeys(func(k record.FailedKey) bool { return d.sub.Fair && k.Failures >= failingAfter })
}

// fresh counts first deliveries.
func fresh(messages []Message) (n int) {
	for i := range messages {
		if messages[i].Attempt == 1 {
			n++
		}
	}
	return n
}
