package fsck

import (
	"bufio"
	"encoding/json"
	"io"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Event is one line of a stream. It is a progress report, a finding, a summary or an error.
type Event struct {
	Progress *Summary `json:"progress,omitempty"`
	Finding  *Finding `json:"finding,omitempty"`
	// The last line has either Summary, or Error and Kind.
	Summary *Summary   `json:"summary,omitempty"`
	Error   string     `json:"error,omitempty"`
	Kind    queue.Kind `json:"kind,omitempty"`
}

// Stream is a Sink that writes events as JSON lines. It calls Flush after each line.
type Stream struct {
	W     io.Writer
	Flush func() error
}

// Send writes an event.
func (s *Stream) Send(e *Event) error {
	if err := json.NewEncoder(s.W).Encode(e); err != nil {
		return err
	}
	return s.Flush()
}

// Found implements Sink.
func (s *Stream) Found(f *Finding) error { return s.Send(&Event{Finding: f}) }

// Progress implements Sink.
func (s *Stream) Progress(sum *Summary) error { return s.Send(&Event{Progress: sum}) }

// End writes the last line.
func (s *Stream) End(sum *Summary, err error) error {
	if err != nil {
		return s.Send(&Event{Error: err.Error(), Kind: queue.KindOf(err)})
	}
	return s.Send(&Event{Summary: sum})
}

// Receive reads a stream to its end, passes its events to sink, and returns its summary. A truncated stream is an
// error.
func Receive(r io.Reader, sink Sink) (*Summary, error) {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		var e Event
		err := json.Unmarshal(lines.Bytes(), &e)
		switch {
		case err != nil:
		case e.Finding != nil:
			err = sink.Found(e.Finding)
		case e.Progress != nil:
			err = sink.Progress(e.Progress)
		case e.Error != "":
			return nil, &queue.Error{Op: "check", Kind: e.Kind, Message: e.Error}
		case e.Summary != nil:
			return e.Summary, nil
		}
		if err != nil {
			return nil, err
		}
	}
	err := lines.Err()
	if err == nil {
		err = io.ErrUnexpectedEOF
	}
	return nil, &queue.Error{Op: "check", Kind: queue.KindUnavailable, Message: "the server has not finished", Err: err}
}
