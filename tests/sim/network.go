package sim

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// stage is the progress of a request.
type stage uint8

const (
	// sent means that the request is on its way to the store.
	sent stage = iota
	// served means that the store has executed the request and the response is on its way back.
	served
	// accepted means that the request has left its sender, and waits for another instance or for a database server.
	accepted
)

// request is one store call in flight.
type request struct {
	inst  *instance
	label string
	name  string
	key   string
	// detail distinguishes requests with the same name and key. nth numbers identical requests of one op.
	detail string
	nth    int
	// goroutine is the ID of the calling goroutine.
	goroutine int64
	write     bool
	// noResend means that a store's client never resends the request, or that the store would recognize the copy.
	noResend bool
	// append is set if the request may be the append of a group.
	append *record.Append
	// forwardStep means that the request is a transaction of a trigger.Forwarder or of a cursor group, and groupStep the latter.
	forwardStep, groupStep bool
	// call is set if the request goes to another instance instead of a store.
	call *peerCall
	// object means that the request goes to the object store, and external that it goes to the application's database.
	object, external bool
	// hotKey is the partition key that is blamed if the request is throttled, or "" for the whole store.
	hotKey string
	// claims means that the request claims messages.
	claims bool
	// leafDue means that the request only puts an entry of a leaf index.
	leafDue bool
	// releasesLease means that the request frees the lease of a trigger.
	releasesLease bool
	// distributes is the result of movesDistributedMessages.
	distributes bool
	// server is set once the request has been sent to a database that can fail over.
	server *server
	stage  stage
	do     func(late bool) (any, error)
	// value and err are the response, once the request is served.
	value any
	err   error
	reply chan struct{}
	// parked means that the caller is still waiting for the response.
	parked bool
	since  time.Time

	// kinds are the DynamoDB or S3 requests that a driver would make for this call. With published times, due is the
	// time of the next event: first the arrival at the store, then responseDue.
	kinds            []storetimes.Kind
	due, responseDue time.Time
	// echo means that the request arrives a second time after its response. faultFree means that no fault was injected.
	echo, faultFree bool
}

func (r *request) compare(o *request) int {
	return cmp.Or(r.compareCall(o), cmp.Compare(r.goroutine, o.goroutine))
}

// compareLate orders late requests. Several attempts of one call can be late at once, and only their times tell them apart.
func (r *request) compareLate(o *request) int {
	return cmp.Or(r.compareCall(o), r.since.Compare(o.since), cmp.Compare(r.goroutine, o.goroutine))
}

func (r *request) compareCall(o *request) int {
	return cmp.Or(cmp.Compare(r.label, o.label), cmp.Compare(r.name, o.name), cmp.Compare(r.key, o.key), cmp.Compare(r.detail, o.detail))
}

func (r *request) String() string {
	return fmt.Sprintf("%s i%d %s %s", r.label, r.inst.number, r.name, abbreviate(r.key))
}

// abbreviate truncates long text for the history.
func abbreviate(s string) string {
	if len(s) > 90 {
		return s[:87] + "..."
	}
	return s
}

// network holds the in-flight requests of all instances.
type network struct {
	world *world

	mu     sync.Mutex // guards the fields below
	parked []*request
	// late holds requests that nobody waits for any more but that may still arrive.
	late   []*request
	counts map[string]int
	// signed holds the URLs that ops have signed, until the scheduler passes them to the model.
	signed []signedURL
	closed bool
}

type labelKey struct{}

func labelOf(ctx context.Context) string {
	s, _ := ctx.Value(labelKey{}).(string)
	if s == "" {
		return "?"
	}
	return s
}

// lostResponse returns the error for a request whose response never came. For a write, the outcome is unknown.
func lostResponse(r *request) error {
	kind := queue.KindUnavailable
	if r.write {
		kind = queue.KindOutcomeUnknown
	}
	return &queue.Error{Op: r.name, Subject: r.key, Kind: kind, Message: "simulated"}
}

func requestError(r *request, kind queue.Kind) error {
	err := &queue.Error{Op: r.name, Subject: r.key, Kind: kind, Message: "simulated"}
	if kind == queue.KindThrottled && r.hotKey != "" {
		err.Err = &meta.HotPartition{PK: r.hotKey}
	}
	return err
}

// hotKeyOf returns the partition key of the first delayed entry that ops put, so that throttling adds shards to its index.
func hotKeyOf(ops ...meta.Op) string {
	for _, op := range ops {
		if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindDelayed {
			return op.Target().PK
		}
	}
	return ""
}

// send parks a request until the scheduler responds to it or ctx is done.
func send[T any](ctx context.Context, n *network, r *request, do func(late bool) (T, error)) (T, error) {
	var none T
	r.label = labelOf(ctx)
	r.goroutine = n.world.ids.register(r.label)
	r.do = func(late bool) (any, error) { return do(late) }
	if n.world.database.serves(r) {
		r.do = n.world.database.onServer(r, r.do)
	}
	if store := r.inst.store; store != nil {
		r.do = store.execute(ctx, r, r.do)
	}
	n.world.token.wait(r.label, r.goroutine)
	if err := n.park(ctx, r); err != nil {
		return none, err
	}
	select {
	case <-r.reply:
	case <-ctx.Done():
		if !n.abandon(r) {
			<-r.reply
			break
		}
		// A frozen process does not notice the cancellation until it resumes.
		n.awaitTurn(r)
		if r.write && (n.world.coin(r, "abandoned", 2) || !n.withdraw(r)) {
			return none, lostResponse(r)
		}
		return none, requestError(r, queue.KindCanceled)
	}
	n.awaitTurn(r)
	v, _ := r.value.(T)
	return v, r.err
}

// awaitTurn blocks the caller of r until its process is running and it holds the run token. A resume, a kill or a
// timeout wakes several callers at once.
func (n *network) awaitTurn(r *request) {
	r.inst.awaitResume()
	n.world.token.wait(r.label, r.goroutine)
}

func (n *network) park(ctx context.Context, r *request) error {
	// Check the context before locking, because doing so may block on the run token.
	gone := ctx.Err() != nil
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed || r.inst.dead || gone {
		return requestError(r, queue.KindCanceled)
	}
	id := strings.Join([]string{r.label, r.name, r.key, r.detail}, "\x00")
	n.counts[id]++
	r.nth = n.counts[id]
	r.reply, r.parked, r.since = make(chan struct{}), true, time.Now()
	n.world.timing.send(r)
	n.parked = append(n.parked, r)
	return nil
}

// abandon detaches a parked request from its caller, and returns false if it already has a response. A write that has
// not arrived yet may still arrive later.
func (n *network) abandon(r *request) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !r.parked {
		return false
	}
	n.remove(r)
	if r.write && r.stage == sent {
		n.late = append(n.late, r)
	}
	return true
}

// isParkedAt reports whether the caller of r is still waiting, with r at that stage.
func (n *network) isParkedAt(r *request, at stage) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return r.parked && r.stage == at
}

func (n *network) remove(r *request) {
	r.parked = false
	for i, p := range n.parked {
		if p == r {
			n.parked = append(n.parked[:i:i], n.parked[i+1:]...)
			return
		}
	}
}

// withdraw drops a late request. It returns false if the request is no longer in flight: it may have arrived while its
// caller was frozen.
func (n *network) withdraw(r *request) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i, p := range n.late {
		if p == r {
			n.late = append(n.late[:i:i], n.late[i+1:]...)
			return true
		}
	}
	return false
}

// takeSigned returns the URLs that have been signed since its last call.
func (n *network) takeSigned() []signedURL {
	n.mu.Lock()
	defer n.mu.Unlock()
	urls := n.signed
	n.signed = nil
	return urls
}

// serve executes a request without delivering the response.
func (n *network) serve(r *request) {
	v, err := r.do(false)
	n.setResponse(r, v, err)
}

func (n *network) setStage(r *request, s stage) {
	n.mu.Lock()
	defer n.mu.Unlock()
	r.stage = s
}

// setResponse puts a response on its way back.
func (n *network) setResponse(r *request, v any, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	r.value, r.err, r.stage, r.due = v, err, served, r.responseDue
}

// respond delivers a response and wakes the caller.
func (n *network) respond(r *request, v any, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.remove(r)
	r.value, r.err = v, err
	close(r.reply)
}

func singleKind(k storetimes.Kind) []storetimes.Kind { return []storetimes.Kind{k} }

// metaNet is an instance's connection to the metadata store.
type metaNet struct {
	net  *network
	inst *instance
}

var _ meta.Store = (*metaNet)(nil)

// Barrier implements meta.Store. As on PostgreSQL, it is a write that changes nothing.
func (m *metaNet) Barrier() meta.Barrier {
	d := m.net.world.database
	if d == nil || d.bug == noBarrier {
		return nil
	}
	return func(ctx context.Context) error {
		if d.bug == noReaderBarrier && ctx.Value(readerKey{}) != nil {
			return nil
		}
		r := &request{inst: m.inst, name: "barrier", write: true, noResend: true, kinds: singleKind(storetimes.Read)}
		if _, err := send(ctx, m.net, r, func(bool) (struct{}, error) { return struct{}{}, nil }); err != nil {
			return lostResponse(r)
		}
		return nil
	}
}

// Get implements meta.Store.
func (m *metaNet) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	r := &request{inst: m.inst, name: "get", key: key.String(), kinds: singleKind(storetimes.Read)}
	return send(ctx, m.net, r, func(bool) (meta.Item, error) {
		return m.net.world.records.Get(context.Background(), key)
	})
}

// GetAll implements meta.Store.
func (m *metaNet) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if driver.ValidateKeys(keys) != nil {
		return m.net.world.records.GetAll(ctx, keys)
	}
	r := &request{inst: m.inst, name: "get all", key: keys[0].String(), kinds: singleKind(storetimes.Many)}
	return send(ctx, m.net, r, func(bool) ([]meta.Item, error) {
		return m.net.world.records.GetAll(context.Background(), keys)
	})
}

// Query implements meta.Store.
func (m *metaNet) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	r := &request{inst: m.inst, name: "query", key: q.PK + " [" + q.From + "," + q.To + ")", kinds: singleKind(storetimes.Many)}
	return send(ctx, m.net, r, func(bool) (meta.Page, error) {
		page, err := m.net.world.records.Query(context.Background(), q)
		odds := uint64(4)
		if m.net.world.opts.Streams && q.PK == record.NamespacePK {
			odds = 1 // always paginate, so that renames can happen between pages
		}
		if k := (len(page.Items) + 1) / 2; err == nil && k < len(page.Items) && m.net.world.coin(r, "short", odds) {
			page.Items, page.More = page.Items[:k:k], true
		}
		if len(page.Items) > 0 && page.Items[0].Record.Kind() == meta.KindKeyList {
			m.net.world.count("key lists read")
		}
		return page, err
	})
}

// Apply implements meta.Store.
func (m *metaNet) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if err := driver.ValidateOp(op); err != nil {
		return meta.Result{}, err
	}
	r := &request{
		inst: m.inst, name: op.Name(), key: op.Target().String(), detail: opDetail(op), write: true, noResend: meta.NoResend(op),
		kinds: storetimes.OfApply(op), append: asAppend(op), claims: isClaim(op), hotKey: hotKeyOf(op),
		leafDue: putsLeafDue(op), releasesLease: releasedState(op) != nil,
	}
	return send(ctx, m.net, r, func(late bool) (meta.Result, error) {
		m.net.world.model.cause = cause{label: r.label, inst: m.inst, sent: r.since, late: late, op: op}
		res, err := m.net.world.records.Apply(context.Background(), op)
		m.net.world.countOutcome(r, late, err)
		return res, err
	})
}

// countOutcome counts the situations that a write has met in the store.
func (w *world) countOutcome(r *request, late bool, err error) {
	w.countGroupOutcome(r, late, err)
	if _, conflict := meta.AsConditionFailed(err); conflict && !late {
		w.countOperatorWrite(r, "that conflict")
	}
}

// asAppend returns op if it is an append, and otherwise nil.
func asAppend(op meta.Op) *record.Append {
	if a, ok := op.(record.Append); ok {
		return &a
	}
	return nil
}

func isClaim(op meta.Op) bool {
	u, ok := op.(record.ClaimUpdate)
	return ok && len(u.Add) > 0
}

func putsLeafDue(op meta.Op) bool {
	put, ok := op.(meta.Put)
	return ok && put.Record.Kind() == meta.KindLeafDue
}

// opDetail returns a string that distinguishes ops on the same record.
func opDetail(op meta.Op) string {
	switch op := op.(type) {
	case record.AckUpdate:
		return op.Claim.String()
	case record.Append:
		if len(op.Refs) == 0 {
			return op.Producer.ID
		}
		return fmt.Sprint(op.Refs[0].ID, op.Refs[0].First)
	case meta.Put:
		return fmt.Sprint(op.Version)
	}
	return ""
}

// Transact implements meta.Store.
func (m *metaNet) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if driver.ValidateTransaction(ops) != nil {
		return m.net.world.records.Transact(ctx, ops)
	}
	names, keys := make([]string, len(ops)), make([]string, len(ops))
	for i, op := range ops {
		names[i], keys[i] = op.Name(), op.Target().String()
	}
	kinds, _ := storetimes.OfTransact(ops)
	r := &request{
		inst: m.inst, write: true, detail: opDetail(ops[0]), name: "transact (" + abbreviate(strings.Join(names, ", ")) + ")",
		key: strings.Join(keys, ", "), kinds: kinds, noResend: !slices.ContainsFunc(ops, func(op meta.Op) bool { return !meta.NoResend(op) }),
	}
	r.append = handedOff(ops)
	r.claims = isClaim(ops[0])
	r.distributes = movesDistributedMessages(ops)
	r.hotKey = hotKeyOf(ops...)
	r.forwardStep = slices.Contains([]string{forwardWorkload, fanOutWorkload}, m.net.world.opts.Workload) && isForwardStep(ops)
	r.groupStep = isGroupStep(ops)
	return send(ctx, m.net, r, func(late bool) ([]meta.Result, error) {
		m.net.world.model.cause = cause{label: r.label, inst: m.inst, sent: r.since, late: late}
		res, err := m.net.world.records.Transact(context.Background(), ops)
		if r.append != nil && err == nil {
			m.net.world.count("handoffs")
		}
		m.net.world.countOutcome(r, late, err)
		return res, err
	})
}

// handedOff returns the append of a transaction that also claims its messages for a long poll, and otherwise nil.
func handedOff(ops []meta.Op) *record.Append {
	a := asAppend(ops[0])
	if claim, ok := ops[len(ops)-1].(record.ClaimUpdate); ok && a != nil && claim.Segment == a.Segment {
		return a
	}
	return nil
}

// blobNet is an instance's connection to the object store.
type blobNet struct {
	net  *network
	inst *instance
}

var _ blob.Store = (*blobNet)(nil)

// Create implements blob.Store.
func (b *blobNet) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	data = bytes.Clone(data)
	r := &request{inst: b.inst, object: true, name: "create object", key: prefix, write: true, kinds: singleKind(storetimes.Put)}
	return send(ctx, b.net, r, func(bool) (string, error) {
		return b.net.world.objects.Create(context.Background(), prefix, data)
	})
}

// Put implements blob.Store.
func (b *blobNet) Put(ctx context.Context, key string, body io.Reader, terms blob.Expected) (blob.Info, error) {
	data, err := io.ReadAll(io.LimitReader(body, terms.Size+1))
	if err != nil {
		return blob.Info{}, err
	}
	r := &request{inst: b.inst, object: true, name: "put object", key: key, write: true, kinds: singleKind(storetimes.Put)}
	return send(ctx, b.net, r, func(bool) (blob.Info, error) {
		return b.net.world.objects.Put(context.Background(), key, bytes.NewReader(data), terms)
	})
}

// Get implements blob.Store.
func (b *blobNet) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	r := &request{inst: b.inst, object: true, name: "get object", key: key, kinds: singleKind(storetimes.Get)}
	out, err := send(ctx, b.net, r, func(bool) ([]byte, error) {
		return b.net.world.objects.Get(context.Background(), key, span, nil)
	})
	return append(dst, out...), err
}

// Open implements blob.Store.
func (b *blobNet) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	type opened struct {
		body io.ReadCloser
		info blob.Info
	}
	r := &request{inst: b.inst, object: true, name: "open object", key: key, kinds: singleKind(storetimes.Get)}
	o, err := send(ctx, b.net, r, func(bool) (opened, error) {
		body, info, err := b.net.world.objects.Open(context.Background(), key, span)
		return opened{body, info}, err
	})
	return o.body, o.info, err
}

// Head implements blob.Store.
func (b *blobNet) Head(ctx context.Context, key string) (blob.Info, error) {
	r := &request{inst: b.inst, object: true, name: "head object", key: key, kinds: singleKind(storetimes.Get)}
	return send(ctx, b.net, r, func(bool) (blob.Info, error) {
		return b.net.world.objects.Head(context.Background(), key)
	})
}

// List implements blob.Store.
func (b *blobNet) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	r := &request{inst: b.inst, object: true, name: "list objects", key: prefix, kinds: singleKind(storetimes.Get)}
	return send(ctx, b.net, r, func(bool) (blob.Page, error) {
		return b.net.world.objects.List(context.Background(), prefix, after, limit)
	})
}

// Delete implements blob.Store.
func (b *blobNet) Delete(ctx context.Context, keys ...string) error {
	r := &request{inst: b.inst, object: true, name: "delete objects", key: strings.Join(keys, ", "), write: true, kinds: singleKind(storetimes.Put)}
	_, err := send(ctx, b.net, r, func(bool) (struct{}, error) {
		return struct{}{}, b.net.world.objects.Delete(context.Background(), keys...)
	})
	return err
}

// StartMultipart implements blob.MultipartStore.
func (b *blobNet) StartMultipart(ctx context.Context, key string, size int64, contentType string) (blob.Multipart, error) {
	r := &request{inst: b.inst, object: true, name: "start upload", key: key, write: true, kinds: singleKind(storetimes.Put)}
	return send(ctx, b.net, r, func(bool) (blob.Multipart, error) {
		return b.net.world.objects.StartMultipart(context.Background(), key, size, contentType)
	})
}

// PutPart implements blob.MultipartStore.
func (b *blobNet) PutPart(ctx context.Context, up blob.Multipart, number int, body io.Reader, want blob.Expected) error {
	data, err := io.ReadAll(io.LimitReader(body, want.Size+1))
	if err != nil {
		return err
	}
	r := &request{inst: b.inst, object: true, name: "put part", key: up.Key, write: true, kinds: singleKind(storetimes.Put)}
	_, err = send(ctx, b.net, r, func(bool) (struct{}, error) {
		return struct{}{}, b.net.world.objects.PutPart(context.Background(), up, number, bytes.NewReader(data), want)
	})
	return err
}

// CompleteMultipart implements blob.MultipartStore.
func (b *blobNet) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	r := &request{inst: b.inst, object: true, name: "complete upload", key: up.Key, write: true, kinds: singleKind(storetimes.Put)}
	return send(ctx, b.net, r, func(bool) (blob.Info, error) {
		return b.net.world.objects.CompleteMultipart(context.Background(), up, crc32c)
	})
}

// AbortMultipart implements blob.MultipartStore.
func (b *blobNet) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	r := &request{inst: b.inst, object: true, name: "abort upload", key: up.Key, write: true, kinds: singleKind(storetimes.Put)}
	_, err := send(ctx, b.net, r, func(bool) (struct{}, error) {
		return struct{}{}, b.net.world.objects.AbortMultipart(context.Background(), up)
	})
	return err
}

// PresignPut implements blob.Presigner. Signing a URL makes no store request.
func (b *blobNet) PresignPut(_ context.Context, key string, _ blob.Expected, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: "PUT", URL: key}, nil
}

// PresignPart implements blob.Presigner.
func (b *blobNet) PresignPart(ctx context.Context, up blob.Multipart, _ int, want blob.Expected, expires time.Time) (blob.Request, error) {
	return b.PresignPut(ctx, up.Key, want, expires)
}

// RequiresMD5 implements blob.Presigner.
func (*blobNet) RequiresMD5() bool { return false }

// PresignGet implements blob.Presigner. It runs on an op's goroutine, so it leaves updating the model to the scheduler.
// A direct update would be a data race: synctest.Wait does not synchronize with a goroutine blocked in WaitGroup.Wait.
func (b *blobNet) PresignGet(_ context.Context, key, _ string, expires time.Time) (blob.Request, error) {
	b.net.mu.Lock()
	defer b.net.mu.Unlock()
	b.net.signed = append(b.net.signed, signedURL{key, queue.MillisOf(expires)})
	return blob.Request{Method: "GET", URL: key}, nil
}
