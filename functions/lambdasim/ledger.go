package lambdasim

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"
)

const (
	// numberDigits is the length of the number at the beginning of a body.
	numberDigits = 9
	noProducer   = -1
	// never is the time of something that has not happened.
	never = time.Duration(math.MaxInt64)
)

// bodyOf returns a message's body: its number, and then text with six random bits in each byte.
func bodyOf(number, size int) []byte {
	body := fmt.Appendf(make([]byte, 0, size+8), "%0*d", numberDigits, number)
	for random := rand.NewPCG(uint64(number), 0); len(body) < size; {
		body = binary.LittleEndian.AppendUint64(body, random.Uint64()&0x3f3f3f3f3f3f3f3f+0x3f3f3f3f3f3f3f3f)
	}
	return body[:size]
}

// message is the history of a message. Its times count from the beginning of the flood.
type message struct {
	offered, due, finished time.Duration
	topic, producer, key   int32
	failed                 bool
	// poison is set if the handler always fails.
	poison bool
}

func (m *message) acknowledged() bool { return m.finished != never && !m.failed }

// ledger records what happens to each message, and checks the deliveries.
type ledger struct {
	load  Load
	start time.Time

	mu       sync.Mutex // guards the fields below
	messages []message
	// delivered has the time of the first delivery of each message to each of Load.Queues.
	delivered []time.Duration
	// backlogDone has the times at which handlers finished first deliveries of the backlog, in ascending order.
	backlogDone []time.Duration
	// latest has the highest number that was delivered in each sequence.
	latest map[sequence]int
	// sending counts the unfinished sends, and owed the missing deliveries of acknowledged messages.
	sending, owed, duplicates int
	bystander                 Latencies
	bystanderFailed           int
	sendErr, violation        error
	jobs                      jobLedger
}

// sequence identifies the messages of a key in a queue: those of one Producer, or all for noProducer.
type sequence struct{ queue, topic, key, producer int32 }

func newLedger(l Load, start time.Time) *ledger {
	jobs := jobLedger{attempted: make(map[int]bool), slots: make(map[slotOwner]*slots), perKey: make(map[sequence]*slots)}
	return &ledger{load: l, start: start, latest: make(map[sequence]int), jobs: jobs}
}

// setStart moves the beginning of the flood. No message may have been delivered yet.
func (l *ledger) setStart(start time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	shift := l.start.Sub(start)
	l.start = start
	for i := range l.messages {
		m := &l.messages[i]
		m.offered += shift
		m.due += shift
		if m.finished != never {
			m.finished += shift
		}
	}
}

// offer adds a message for each key, and returns the number of the first.
func (l *ledger) offer(topic, producer int, keys []int, delay time.Duration) (first int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first, now := len(l.messages), time.Since(l.start)
	for _, key := range keys {
		l.messages = append(l.messages, message{
			offered: now, due: now + delay, finished: never, topic: int32(topic), producer: int32(producer), key: int32(key),
			poison: l.load.isPoison(len(l.messages), key),
		})
		for range l.load.Queues {
			l.delivered = append(l.delivered, never)
		}
	}
	l.sending += len(keys)
	return first
}

func (l *ledger) finishSend(number int, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sending--
	m := &l.messages[number]
	m.finished, m.failed = time.Since(l.start), err != nil
	l.sendErr = cmp.Or(l.sendErr, err)
	for _, at := range l.delivered[number*l.load.Queues:][:l.load.Queues] {
		if at == never && err == nil && l.isMeasured(m) {
			l.owed++
		}
	}
}

// isMeasured reports whether a message's handler can succeed.
func (l *ledger) isMeasured(m *message) bool { return !m.poison && (!l.load.Stuck || m.key != 0) }

// isPoison reports whether the handler always fails for a body.
func (l *ledger) isPoison(body []byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	number, ok := l.numberOf(body)
	return ok && l.messages[number].poison
}

// numberOf returns the number in a body, and whether such a message was offered.
func (l *ledger) numberOf(body []byte) (int, bool) {
	number, err := strconv.Atoi(string(body[:min(numberDigits, len(body))]))
	return number, err == nil && number >= 0 && number < len(l.messages)
}

// countReplacement records that an acknowledged message will not be delivered.
func (l *ledger) countReplacement() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.owed -= l.load.Queues
}

func (l *ledger) offerBystander() (finish func(error)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sending++
	began := time.Now()
	return func(err error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.sending--
		l.bystander = append(l.bystander, time.Since(began))
		if err != nil {
			l.bystanderFailed++
		}
	}
}

// deliver records that a handler has started. It returns the number of backlog jobs to pass to finishJobs: 1 for the first
// delivery of a message of the backlog, and otherwise 0.
func (l *ledger) deliver(queue int, body []byte) (backlogJobs int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	number, ok := l.numberOf(body)
	if !ok || !bytes.Equal(body, bodyOf(number, l.load.Size)) {
		l.violate("received a body that was not sent: %.40q", body)
		return 0
	}
	m, at := &l.messages[number], &l.delivered[number*l.load.Queues+queue]
	if *at != never {
		l.duplicates++
		return 0
	}
	*at = time.Since(l.start)
	if m.acknowledged() {
		l.owed--
	}
	if early := m.due - *at; early > time.Millisecond { // stored times are whole milliseconds
		l.violate("message %d was delivered %v early", number, early)
	}
	if l.load.Ordered && m.due == m.offered {
		l.checkOrder(queue, number)
	}
	if number < l.load.Backlog {
		return 1
	}
	return 0
}

// finishJobs records that a handler has returned.
func (l *ledger) finishJobs(backlogJobs int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for range backlogJobs {
		l.backlogDone = append(l.backlogDone, time.Since(l.start))
	}
}

// checkOrder checks that a message precedes the later ones of its key: those of the same Producer, and those that were
// offered after it had been acknowledged.
func (l *ledger) checkOrder(queue, number int) {
	m := &l.messages[number]
	for _, producer := range []int32{noProducer, m.producer} {
		s := sequence{int32(queue), m.topic, m.key, producer}
		latest := l.latest[s]
		if latest > number && !m.failed && (producer != noProducer || m.finished < l.messages[latest].offered) {
			l.violate("message %d of key %d was delivered after message %d", number, m.key, latest)
		}
		l.latest[s] = max(latest, number)
	}
}

func (l *ledger) violate(format string, args ...any) {
	if l.violation == nil {
		l.violation = fmt.Errorf(format, args...)
	}
}

func (l *ledger) allSent() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sending == 0
}

// allDelivered reports whether no delivery is missing, and no function or container is busy with a job.
func (l *ledger) allDelivered() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.owed <= 0 && l.jobs.processes == 0
}

// countDelivered counts the first deliveries to all queues.
func (l *ledger) countDelivered() (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, at := range l.delivered {
		if at != never {
			n++
		}
	}
	return n
}

// report fills in the result, and returns the first violation of a guarantee.
func (l *ledger) report(r *Result) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	r.Offered, r.Unfinished, r.Undelivered, r.Duplicates, r.SendError = len(l.messages), l.sending, l.owed, l.duplicates, l.sendErr
	r.Bystander, r.BystanderFailed = slices.Clone(l.bystander), l.bystanderFailed
	r.BacklogDone = slices.Clone(l.backlogDone)
	r.Jobs = l.jobs.report()
	end := time.Duration(len(r.Samples)) * time.Second
	var outside Sample
	sample := func(at time.Duration) *Sample {
		if at < 0 || at >= end {
			return &outside
		}
		return &r.Samples[at/time.Second]
	}
	backlogKeys := make(map[slotOwner]int)
	for number := range l.messages {
		m := &l.messages[number]
		if number < l.load.Backlog && l.load.consumed() && m.acknowledged() && l.isMeasured(m) {
			r.BacklogJobs += l.load.Queues
			backlogKeys[slotOwner{m.topic, m.key}]++
		}
		// What has not happened by the end counts with the time that it has taken so far.
		offered := sample(m.offered)
		offered.Sends = append(offered.Sends, min(m.finished, end)-m.offered)
		if m.failed {
			r.Failed++
			sample(m.finished).Failed++
		} else {
			sample(m.finished).Acknowledged++
		}
		for _, at := range l.delivered[number*l.load.Queues:][:l.load.Queues] {
			if l.load.consumed() && l.isMeasured(m) && (at != never || !m.failed && l.load.Names == 0) {
				sample(at).Delivered++
				due := sample(m.due)
				due.Deliveries = append(due.Deliveries, min(at, end)-m.due)
			}
		}
	}
	r.BacklogKeys = slices.Sorted(maps.Values(backlogKeys))
	return l.violation
}
