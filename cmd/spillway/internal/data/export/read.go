package export

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// callMessages is the number of messages per request.
	callMessages = queue.MaxPageSize
	// readAhead is the number of requests that may run ahead of the writer.
	readAhead = 4
	// fetchBytes limits the total size of the by-reference bodies that are prefetched for one request.
	fetchBytes = 8 << 20
	// maxBody is the largest body that an import accepts.
	maxBody = 1 << 30
)

// page is the result of one read request on a segment.
type page struct {
	segment  queue.SegmentID
	messages []*client.Received
	// next is the end of the offset range that the page covers. Offsets in that range without a message no longer
	// exist.
	next queue.Offset
	// removed is the number of messages, starting at the requested offset, that a purge, truncation or retention
	// removed. It may include messages at or after next.
	removed uint64
	// err is why the message before next is unreadable. fatal is an error that stops the export.
	err, fatal error
}

// read yields the pages of all spans in order. It reads several ranges of a segment concurrently.
func (e *Export) read(ctx context.Context, spans []span) iter.Seq[*page] {
	return func(yield func(*page) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		parts := make(chan chan *page, readAhead)
		go func() {
			defer close(parts)
			for _, s := range spans {
				for at := s.Lo; at < s.Hi; at += callMessages {
					part := make(chan *page, 1)
					select {
					case parts <- part:
						go e.readSpan(ctx, span{s.Segment, at, min(at+callMessages, s.Hi)}, part)
					case <-ctx.Done():
						return
					}
				}
			}
		}()
		for part := range parts {
			for p := range part {
				if !yield(p) {
					return
				}
			}
		}
	}
}

func (e *Export) readSpan(ctx context.Context, s span, out chan<- *page) {
	defer close(out)
	for s.Lo < s.Hi {
		p := e.readPage(ctx, s)
		select {
		case out <- p:
		case <-ctx.Done():
			return
		}
		if p.fatal != nil {
			return
		}
		s.Lo = p.next
	}
}

// readPage reads the first messages of a span. The server returns an error if the first message is corrupt.
func (e *Export) readPage(ctx context.Context, s span) *page {
	got, err := e.readRecords(ctx, s)
	var apiErr *client.APIError
	switch {
	case errors.As(err, &apiErr) && queue.Is(err, queue.KindCorrupt):
		return &page{segment: s.Segment, next: s.Lo + 1, err: err}
	case queue.CodeOf(err) == queue.CodeSegmentNotFound: // a sealed segment is removed with its last message
		return &page{segment: s.Segment, next: s.Hi, removed: uint64(s.Hi - s.Lo)}
	case err != nil:
		return &page{fatal: err}
	case got.NextOffset <= s.Lo:
		return &page{fatal: fmt.Errorf("the server has no messages from %s on", queue.MessageID{Segment: s.Segment, Offset: s.Lo})}
	}
	p := &page{segment: s.Segment, next: min(got.NextOffset, s.Hi), removed: got.Dropped}
	budget := int64(fetchBytes)
	for _, m := range got.Messages {
		if m.ID.Offset >= s.Hi {
			break
		}
		p.messages = append(p.messages, m)
		budget -= max(m.Size, 0)
		if m.ByReference() && m.Err == nil && budget >= 0 {
			if body, err := m.Bytes(ctx); err == nil { // on failure, Export.body retries later
				m.Body = body
			}
		}
	}
	return p
}

// readRecords requests a span, including its redriven messages.
func (e *Export) readRecords(ctx context.Context, s span) (got *client.Records, err error) {
	o := client.RecordsOptions{
		Segment: s.Segment, Offset: s.Lo, Limit: int(s.Hi - s.Lo), TopicID: e.TopicID, IncludeRedriven: true,
	}
	err = e.Persist(ctx, func() (err error) {
		got, err = e.Client.ReadRecords(ctx, e.Topic, o)
		return err
	})
	return got, err
}

// redriven reports whether a message was redriven to a single subscription. The presence of the headers is not enough,
// because a consumer or an import may have produced the message again with them.
func redriven(m *client.Received) bool {
	if _, ok := m.Header(queue.HeaderRedriveSubscription); !ok {
		return false
	}
	at, _ := m.Header(queue.HeaderRedriveMoved)
	return at == queue.MillisOf(m.Visible).String()
}

// body returns the body of a message. If the download fails, it fetches the message again, because the URL of a
// by-reference body may have expired.
func (e *Export) body(ctx context.Context, m *client.Received) ([]byte, error) {
	switch {
	case m.Err != nil:
		return nil, m.Err
	case m.Size > maxBody:
		return nil, queue.TooLarge("body", maxBody, m.Size)
	}
	body, err := m.Bytes(ctx)
	if err == nil || ctx.Err() != nil {
		return body, err
	}
	err = e.Persist(ctx, func() error {
		again, err := e.Client.GetMessage(ctx, e.Topic, m.ID)
		if err == nil {
			body, err = again.Bytes(ctx)
		}
		return err
	})
	return body, err
}
