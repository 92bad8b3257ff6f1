package load

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/pkg/client"
)

// Progress is how far a run is that another one can continue.
type Progress struct {
	// Read is the number of records that are done, Sent of the messages made of them.
	Read uint64 `json:"read"`
	Sent uint64 `json:"sent"`
	// Cut, if not 0, is the number of messages of the next step: it ended early, and must do so again, as the server knows what
	// it has by the step.
	Cut int `json:"cut,omitempty"`
	// Failed and Duplicates count those of Read that were not stored, so that the run that finishes can report them.
	Failed     uint64 `json:"failed,omitempty"`
	Duplicates uint64 `json:"duplicates,omitempty"`
	Stored     Stored `json:"stored,omitzero"`
}

const (
	stepMessages = 5000
	stepBytes    = 4 << 20
)

// Steps is a Sender that sends messages step by step, and notes after each how far it is. A run that begins with what was
// noted last stores each message once, if the server still remembers the step that was under way (queue.ProducerWindow).
type Steps struct {
	producer *client.Producer
	counts   *Counts
	save     func(Progress) error

	// What follows belongs to SendFunc and Close.
	step  []stepped
	bytes int
	cut   int
	steps chan []stepped
	done  chan struct{}

	failed atomic.Pointer[error]
	at     Progress // belongs to run, but for the pauses between steps
}

// stepped is a message of a step.
type stepped struct {
	client.Message
	done func(client.Result)
	read uint64 // Progress.Read with it
}

// NewSteps continues at a progress: the producer has its Sent, and the input begins behind its Read. counts are those of the
// run.
func NewSteps(p *client.Producer, counts *Counts, at Progress, save func(Progress) error) *Steps {
	s := &Steps{producer: p, counts: counts, save: save, cut: at.Cut, steps: make(chan []stepped), done: make(chan struct{}), at: at}
	go s.run()
	return s
}

// SendFunc implements Sender.
func (s *Steps) SendFunc(ctx context.Context, m client.Message, done func(client.Result)) error {
	if err := s.Err(); err != nil {
		return err
	}
	size := len(m.Key) + len(m.Body)
	full := len(s.step) == stepMessages || s.bytes+size > stepBytes
	if s.cut > 0 {
		full = len(s.step) == s.cut
	}
	if full && len(s.step) > 0 {
		select {
		case s.steps <- s.step:
			s.step, s.bytes, s.cut = nil, 0, 0
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	s.step = append(s.step, stepped{m, done, s.counts.Read.Load()})
	s.bytes += size
	return nil
}

// Close implements Sender. The last step ends early, which is noted before it is sent.
func (s *Steps) Close(ctx context.Context) error {
	s.steps <- nil // taken when the step before it is done
	if len(s.step) > 0 && s.Err() == nil {
		s.at.Cut = len(s.step)
		if err := s.save(s.at); err != nil {
			s.failed.Store(&err)
		}
	}
	s.steps <- s.step
	close(s.steps)
	<-s.done
	return s.producer.Close(ctx)
}

// Err is why it stopped before the end of the input.
func (s *Steps) Err() error {
	if failed := s.failed.Load(); failed != nil {
		return *failed
	}
	return nil
}

func (s *Steps) run() {
	defer close(s.done)
	for step := range s.steps {
		if len(step) == 0 || s.Err() != nil {
			continue
		}
		if err := s.deliver(step); err != nil {
			s.failed.Store(&err)
		}
	}
}

func (s *Steps) deliver(step []stepped) error {
	if s.at.Read == 0 && s.at.Cut == 0 { // the producer's ID must be known before anything is sent
		if err := s.save(s.at); err != nil {
			return err
		}
	}
	ctx := context.Background() // the producer has a timeout for the delivery
	var lost atomic.Pointer[error]
	var stored atomic.Uint64
	var mu sync.Mutex // guards where
	where := s.at.Stored.clone()
	duplicates := s.counts.Duplicates.Load()
	for _, m := range step {
		err := s.producer.SendFunc(ctx, m.Message, func(r client.Result) {
			if r.Err != nil && gaveUp(r.Err) {
				lost.Store(&r.Err)
			}
			if r.Err == nil {
				stored.Add(1)
			}
			mu.Lock()
			where.add(&r)
			mu.Unlock()
			m.done(r)
		})
		if err != nil {
			m.done(client.Result{Err: err})
			continue
		}
		s.at.Sent++
	}
	_ = s.producer.Flush(ctx) // lists the errors that the messages' results have told
	if err := lost.Load(); err != nil {
		return *err
	}
	read := step[len(step)-1].read
	s.at.Failed += read - s.at.Read - stored.Load()
	s.at.Duplicates += s.counts.Duplicates.Load() - duplicates
	s.at.Read, s.at.Cut, s.at.Stored = read, 0, where
	return s.save(s.at)
}
