package trigger

import (
	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A key whose calls hang is not known to fail until they time out, and by then it may hold all of the concurrency. So after a slow
// failure in a fair subscription, keys are on probation: a key without a recent success gets one job, and its other jobs are suspect.

// maxSucceededKeys bounds the keys that a probation remembers. A key that is forgotten needs one more success.
const maxSucceededKeys = 4096

// probation is kept in memory only, because calls that hang keep their dispatcher running.
type probation struct {
	until queue.Millis
	// succeeded has the time of each key's last success. It is nil unless keys are on probation.
	succeeded map[uint64]queue.Millis
}

func (p *probation) active() bool { return p.succeeded != nil }

// updateProbation records the outcome of a job's call, and reports whether jobs that wait may have ceased to be suspect.
func (d *dispatcher) updateProbation(j *job, o *outcome, now queue.Millis) (cleared bool) {
	p := &d.probation
	if d.sub.Fair && o.Err != nil && now.Sub(j.began) >= quickCall {
		if !p.active() {
			p.succeeded = make(map[uint64]queue.Millis)
		}
		p.until = now.Add(d.config.Timeout + failedKeyLife)
	}
	if !p.active() {
		return false
	}
	if !d.sub.Fair || now >= p.until {
		*p = probation{}
		return true
	}
	if len(p.succeeded) >= maxSucceededKeys {
		clear(p.succeeded)
	}
	for i, failed := range o.fails {
		key := consume.KeyHash(j.messages[i].Key)
		if o.Err != nil {
			delete(p.succeeded, key)
		} else if !failed {
			cleared = cleared || !p.passed(key, now)
			p.succeeded[key] = now
		}
	}
	return cleared
}

// passed reports whether a key has had a recent success.
func (p *probation) passed(key uint64, now queue.Millis) bool {
	at, ok := p.succeeded[key]
	return ok && now.Sub(at) <= failedKeyLife
}

// keysAtProbationLimit lists the keys on probation that already have their one job, other than except.
func (d *dispatcher) keysAtProbationLimit(except *job) (keys []uint64) {
	if !d.probation.active() {
		return nil
	}
	now := d.Clock.Millis()
	for _, j := range d.jobs {
		if j == except || !j.representsKey() {
			continue
		}
		if key := consume.KeyHash(j.messages[0].Key); !d.probation.passed(key, now) {
			keys = append(keys, key)
		}
	}
	return keys
}
