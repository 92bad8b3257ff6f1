package client

import (
	"bytes"
	"cmp"
	"container/list"
	"context"
	"fmt"
	"io"
	"os"
	"sync"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the messages whose bodies a Producer uploads on their own. Such a message is held outside its lane's queue
// until its upload has ended, and so are the later messages of its key. All other messages pass it.

// maxUploads limits the concurrent uploads of a Producer.
const maxUploads = 4

// SendReader is Send for a body of size bytes, 0 to queue.MaxUploadBytes, that is read from body. m.Body must be empty. The
// body is uploaded as by Client.UploadWith and submitted by reference, however small it is. It does not count towards
// MaxInFlightBytes, and the Producer uses body until the Future is done.
//
// Such a message needs a key if the topic's partition_key is a path into the body, and in an Ordered Producer, which could not
// keep its order otherwise.
func (p *Producer) SendReader(ctx context.Context, m Message, body io.Reader, size int64, o UploadOptions) (*Future, error) {
	return p.sendUpload(ctx, &m, &bodyUpload{reader: body, size: size, options: o})
}

// SendFile is SendReader for the content of a file. The file is opened when its upload starts, and must not change until the
// Future is done.
func (p *Producer) SendFile(ctx context.Context, m Message, path string, o UploadOptions) (*Future, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("send a file: %w", err)
	}
	if !info.Mode().IsRegular() {
		return nil, queue.Invalid("path", nil, "must name a regular file, and %s is none", path)
	}
	return p.sendUpload(ctx, &m, &bodyUpload{path: path, size: info.Size(), options: o})
}

func (p *Producer) sendUpload(ctx context.Context, m *Message, u *bodyUpload) (*Future, error) {
	switch {
	case len(m.Body) > 0:
		return nil, queue.Invalid("body", nil, "must be empty if the body comes from a reader or a file")
	case p.options.Ordered && len(m.Key) == 0:
		return nil, queue.Invalid("key", nil, "is required if an ordered producer sends a reader or a file")
	}
	if err := cmp.Or(u.options.validate(u.size), checkNotExhausted(u.reader, u.size)); err != nil {
		return nil, err
	}
	f := &Future{upload: u}
	if err := p.send(ctx, m, f); err != nil {
		return nil, err
	}
	return f, nil
}

// bodyUpload is the upload of one message's body, which comes from reader or from the file at path.
type bodyUpload struct {
	reader  io.Reader
	path    string
	size    int64
	options UploadOptions
	// inMemory says that the body is that of the message's record.
	inMemory bool
	// keyRule is the topic's partition_key when the upload began.
	keyRule string

	// object and err are the outcome, once ended is set. The lane's mutex guards ended while the message is held.
	ended  bool
	object Object
	err    error
}

// uploadOf returns the upload of a message's body from memory.
func uploadOf(f *Future) *bodyUpload {
	return &bodyUpload{reader: bytes.NewReader(f.record.Body), size: int64(len(f.record.Body)), inMemory: true}
}

// uploadBody uploads the body of a message, and sets the outcome in f.upload.
func (p *Producer) uploadBody(ctx context.Context, f *Future) {
	u := f.upload
	reader := u.reader
	if reader == nil {
		file, err := os.Open(u.path) // #nosec G304 -- the caller's own
		if err != nil {
			u.err = readError(err)
			return
		}
		defer func() { _ = file.Close() }()
		if info, err := file.Stat(); err == nil && info.Size() != u.size {
			u.err = readError(errSourceChanged)
			return
		}
		reader = file
	}
	options := u.options
	if header, ok := contentTypeOf(f.record.Headers.Map()); ok && validContentType(header) {
		options.ContentType = header
	}
	hooks := uploadHooks{message: p.announcement(f, u.inMemory), onKeyRule: func(rule string) error {
		u.keyRule = rule
		return nil
	}}
	u.object, u.err = p.upload(ctx, reader, u.size, options, hooks)
}

// announcement returns uploadHooks.message for a message.
func (p *Producer) announcement(f *Future, keyDerived bool) *wire.UploadMessage {
	if p.options.ID != "" {
		return nil // an earlier process may have stored the message, which only its submission shows
	}
	m := messageOf(f)
	if f.isCopy {
		m.DedupID = ""
	}
	return uploadMessage(m, keyDerived)
}

// uploadedReference returns the reference to a message's uploaded body.
func uploadedReference(f *Future) Reference {
	ref := Reference{Object: f.upload.object, Message: messageOf(f)}
	if rule := parseKeyRule(f.upload.keyRule); f.upload.inMemory && len(f.record.Key) == 0 && rule.NeedsBody() {
		ref.Message.Key, _ = rule.Key(f.record.Body, nil)
		ref.KeyDerived = true
	}
	return ref
}

// parseKeyRule returns the zero rule for one that this version does not know. The server then refuses messages without a key.
func parseKeyRule(text string) queue.KeyRule {
	rule, _ := queue.ParseKeyRule("partition_key", text)
	return rule
}

// upload uploads one object. It gives up after DeliveryTimeout without progress.
func (p *Producer) upload(ctx context.Context, r io.Reader, size int64, o UploadOptions, hooks uploadHooks) (Object, error) {
	if err := o.validate(size); err != nil {
		return Object{}, err
	}
	u := p.client.newUpload(p.topic, r, size, o)
	u.uploadHooks = hooks
	u.period, u.onRetry = p.options.DeliveryTimeout, p.onRetry
	return u.run(ctx)
}

// uploadQueue runs a Producer's uploads in the order of Send, at most maxUploads at a time.
type uploadQueue struct {
	ctx context.Context // that of the lanes; Close cancels it

	mu      sync.Mutex // guards the fields below; may be locked while holding a lane's mutex
	waiting list.List  // of func(context.Context)
	workers int
}

// start queues an upload. Its workers are counted in wg.
func (q *uploadQueue) start(wg *sync.WaitGroup, upload func(context.Context)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting.PushBack(upload)
	if q.workers < maxUploads {
		q.workers++
		wg.Go(func() {
			for next := q.take(); next != nil; next = q.take() {
				next(q.ctx)
			}
		})
	}
}

// take returns the next upload, or nil if the calling worker is to end.
func (q *uploadQueue) take() func(context.Context) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting.Len() == 0 {
		q.workers--
		return nil
	}
	return q.waiting.Remove(q.waiting.Front()).(func(context.Context))
}

// heldMessages are the messages of a lane that wait, or have waited, for an upload. The lane's mutex guards them.
type heldMessages struct {
	// byKey has the messages that are still held, in the order of Send. The first of each key is being uploaded.
	byKey map[string][]*Future
	// tickets has a number for each message that was held and has no result yet, in ascending order. These messages finish in any
	// order, so Flush cannot just count them.
	tickets list.List
	issued  uint64
	// released counts those of them that are in the lane's queue.
	released int
}

// finishedBefore reports whether every message with a lower ticket has its result.
func (h *heldMessages) finishedBefore(ticket uint64) bool {
	return h.tickets.Len() == 0 || h.tickets.Front().Value.(uint64) >= ticket
}

// mustHold reports whether a message waits for its own upload, or for an earlier one of its key. An ordered producer holds
// nothing, because every later message must wait: its lane uploads by itself. The caller holds l.mu.
func (l *lane) mustHold(f *Future) bool {
	return !l.p.options.Ordered && (l.large(f) || len(l.held.byKey) > 0 && l.held.byKey[string(f.record.Key)] != nil)
}

// hold keeps a message out of the lane's queue, and starts its upload if it needs one. The caller holds l.mu.
func (l *lane) hold(f *Future) {
	h := &l.held
	f.ticket = h.tickets.PushBack(h.issued)
	h.issued++
	if key := string(f.record.Key); key != "" {
		if h.byKey == nil {
			h.byKey = make(map[string][]*Future)
		}
		h.byKey[key] = append(h.byKey[key], f)
	}
	if !l.large(f) {
		return
	}
	if f.upload == nil {
		f.upload = uploadOf(f)
	}
	l.p.uploads.start(&l.p.wg, func(ctx context.Context) {
		l.p.uploadBody(ctx, f)
		l.release(f)
	})
}

// release moves the messages that no longer wait, now that the upload of f has ended, to the lane's queue.
func (l *lane) release(f *Future) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f.upload.ended = true
	key := string(f.record.Key)
	waiting := l.held.byKey[key]
	if key == "" {
		waiting = []*Future{f}
	}
	for len(waiting) > 0 && (waiting[0].upload == nil || waiting[0].upload.ended) {
		l.push(waiting[0])
		l.held.released++
		waiting[0] = nil
		waiting = waiting[1:]
	}
	if len(waiting) > 0 {
		l.held.byKey[key] = waiting
	} else {
		delete(l.held.byKey, key)
	}
	l.signal()
}
