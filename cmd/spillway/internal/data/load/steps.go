package load

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/pkg/client"
)

// Progress is a checkpoint from which another run can resume.
type Progress struct {
	// Read is the number of completed records. Sent is the number of messages sent for them.
	Read uint64 `json:"read"`
	Sent uint64 `json:"sent"`
	// Cut, if not 0, is the number of messages in the next step, which was sent before it was full. A resumed run must
	// end that step at the same message, because the server deduplicates by step.
	Cut int `json:"cut,omitempty"`
	// Failed and Duplicates count the completed records that were not stored, so that the final run can report them.
	Failed     uint64 `json:"failed,omitempty"`
	Duplicates uint64 `json:"duplicates,omitempty"`
	Stored     Stored `json:"stored,omitzero"`
}

const (
	stepMessages = 5000
	stepBytes    = 4 << 20
)

// Steps is a Sender that sends messages in groups, called steps, and saves a checkpoint after each. A run that resumes
// from the last checkpoint stores each message once, provided that the server still remembers the step that was in
// flight (see queue.ProducerWindow).
type Steps struct {
	producer *Producer
	counts   *Counts
	save     func(Progress) error

	// Only SendFunc and Close use step, bytes and cut.
	step  []stepMessage
	bytes int
	cut   int
	steps chan []stepMessage
	done  chan struct{}

	failed atomic.Pointer[error]
	at     Progress // owned by the run goroutine, except between steps
}

// stepMessage is a message in a step.
type stepMessage struct {
	client.Message
	done func(client.Result)
	read uint64 // Progress.Read once this message is done
}

// NewSteps resumes from the checkpoint at. The producer must continue from at.Sent, and the input after at.Read
// records. counts must be the Counts passed to Run.
func NewSteps(p *Producer, counts *Counts, at Progress, save func(Progress) error) *Steps {
	s := &Steps{producer: p, counts: counts, save: save, cut: at.Cut, steps: make(chan []stepMessage), done: make(chan struct{}), at: at}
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
	s.step = append(s.step, stepMessage{m, done, s.counts.Read.Load()})
	s.bytes += size
	return nil
}

// Close implements Sender. The last step ends early, so Close saves its length before sending it.
func (s *Steps) Close(ctx context.Context) error {
	s.steps <- nil // blocks until the previous step is done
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

// Err returns the error that stopped sending before the end of the input, if any.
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

func (s *Steps) deliver(step []stepMessage) error {
	if s.at.Read == 0 && s.at.Cut == 0 { // save the producer ID before anything is sent
		if err := s.save(s.at); err != nil {
			return err
		}
	}
	ctx := context.Background() // the producer has its own delivery timeout
	var fatalErr atomic.Pointer[error]
	var stored atomic.Uint64
	var mu sync.Mutex // guards where
	where := s.at.Stored.clone()
	duplicates := s.counts.Duplicates.Load()
	for _, m := range step {
		err := s.producer.SendFunc(ctx, m.Message, func(r client.Result) {
			if r.Err != nil && IsFatal(r.Err) {
				fatalErr.Store(&r.Err)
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
		if !replaces(&m.Message) { // a replacement is not part of the producer's sequence
			s.at.Sent++
		}
	}
	_ = s.producer.Flush(ctx) // only repeats the errors of the per-message results
	if err := fatalErr.Load(); err != nil {
		return *err
	}
	read := step[len(step)-1].read
	s.at.Failed += read - s.at.Read - stored.Load()
	s.at.Duplicates += s.counts.Duplicates.Load() - duplicates
	s.at.Read, s.at.Cut, s.at.Stored = read, 0, where
	return s.save(s.at)
}
