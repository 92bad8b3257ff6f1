package sim

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/compact/compacttest"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// These limits are assumptions of the deletion gate.
const (
	// maxTransit is how long after its deadline a request can still reach the bucket.
	maxTransit = 10 * time.Second
	// maxLag is how much a failover may lose while the gate is open, and maxLagWhileWaiting how much soon after a restart.
	maxLag, maxLagWhileWaiting = 10 * time.Minute, 3 * time.Minute
)

// metadataStore is the original metadata store or a copy. It stays the same store through restarts and failovers.
type metadataStore struct {
	*replica
	standing
	copies   *copies
	number   int
	identity bucketowner.Identity
	started  bool
	// standby is nil while the standby has every commit. Otherwise it may be promoted until promoteBy.
	standby   *memmeta.Store
	promoteBy time.Time
	// standbyLacksObjects means that the store has deleted objects which the standby may still list as garbage.
	standbyLacksObjects bool
	// outageUntil is when the store's processes can reach the bucket again.
	outageUntil time.Time
}

func (s *metadataStore) String() string { return fmt.Sprint("store ", s.number) }

func (c *copies) addStore(records *memmeta.Store, identity bucketowner.Identity) *metadataStore {
	s := &metadataStore{copies: c, number: c.storeCount, identity: identity, standing: standing{files: make(map[string]bool), batches: make(map[string]bool)}}
	s.setRecords(records)
	c.storeCount++
	c.stores = append(c.stores, s)
	return s
}

func (s *metadataStore) setRecords(records *memmeta.Store) {
	c := s.copies
	s.replica = &replica{rawMeta: records, records: records, rawBlobs: c.bucket.raw, objects: c.bucket, model: c.w.model}
}

func (c *copies) newRun() string {
	c.runCount++
	return fmt.Sprint("run", c.runCount)
}

// claim sets up the original and its bucket, as the first start of the deployment's version has done.
func (s *metadataStore) claim() {
	w, ctx := s.copies.w, s.copies.w.background()
	err := s.gateStores(s.rawMeta, s.rawBlobs, time.Now).Claim(ctx)
	if err == nil && s.copies.upgraded {
		// The last of those versions stored a status, and the earlier ones no ledger.
		var old meta.Op = meta.Delete{Key: record.DeletionGateKey()}
		if w.rng.IntN(2) == 0 {
			ledger := fmt.Sprintf(`{"status":{"state":"unprotected"},"checked_at":%d,"checked_by":{"name":%q,"run":%q}}`,
				time.Now().UnixMilli(), s.identity.Name, s.identity.Run)
			old = meta.Put{Record: record.DeletionGateRecord(ledger), Version: meta.NewVersion(w.ids.ids())}
		}
		_, err = s.rawMeta.Apply(ctx, old)
	}
	if err != nil {
		w.violation("simulator", "set up %s: %v", s, err)
	}
	if !s.copies.upgraded {
		s.stamp()
	}
}

// stamp gives the store the current format number, as a starting server or a function does.
func (s *metadataStore) stamp() bool {
	w := s.copies.w
	if isStamped(w.background(), s.rawMeta) {
		return false
	}
	if _, err := storeformat.Stamp(w.background(), s.rawMeta, w.ids.ids()); err != nil {
		w.violation("simulator", "stamp %s: %v", s, err)
	}
	w.logf("%s is stamped", s)
	if s.copies.upgraded && s.copies.latestToken == "" {
		w.count("stamps before the first takeover")
	}
	return true
}

func isStamped(ctx context.Context, records meta.Store) bool {
	number, err := storeformat.Read(ctx, records)
	return err == nil && number == storeformat.Writes
}

func (s *metadataStore) newProcess() *instance {
	w := s.copies.w
	i := w.buildInstance(w.drawSkew(), binding{store: s, identity: s.identity})
	if m := w.opts.Mutation; m != nil && m.gateBug.compactor != nil {
		m.gateBug.compactor(i.system.Compact, *s.gateStores(&metaNet{w.net, i}, &blobNet{w.net, i}, w.clock(i.skew)))
	}
	return i
}

// gateStores returns what a gate of the store's current run is made of.
func (s *metadataStore) gateStores(records meta.Store, bucket blob.Store, clock queue.Clock) *bucketowner.Stores {
	w := s.copies.w
	stores := &bucketowner.Stores{Meta: records, Blob: bucket, Clock: clock, IDs: w.ids.ids(), Table: s.identity.Name, Bucket: "bucket", Identity: s.identity}
	if m := w.opts.Mutation; m != nil && m.gateBug.stores != nil {
		m.gateBug.stores(stores)
	}
	return stores
}

// addGate gives a process its gate, and a compactor that has work within the hours of a run.
func (s *metadataStore) addGate(deps *system.Deps) {
	deps.Gate = s.gateStores(deps.Meta, deps.Blob, deps.Clock).Gate()
	deps.Compact = compact.Tuning{TargetBytes: 20_000, MinListed: 3, UploadAge: 4 * time.Hour, FilePeriod: time.Hour}
	deps.Files = func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) }
}

func (s *metadataStore) processes() []*instance {
	return slices.DeleteFunc(slices.Clone(s.copies.w.instances), func(i *instance) bool { return i.store != s })
}

func (s *metadataStore) start() {
	w := s.copies.w
	if !s.started && s.isOld {
		w.count("old snapshots started")
	}
	if c := s.copies; c.upgraded && w.opCount > 0 && !s.started {
		if !c.chosen.started && s != c.chosen {
			w.count("copies started before their upgraded original")
		}
		if w.rng.IntN(2) == 0 {
			s.stamp()
		}
	}
	s.started = true
	for range 1 + w.rng.IntN(2) {
		i := s.newProcess()
		w.instances = append(w.instances, i)
		w.logf("i%d starts on %s as %v, clock %s off", i.number, s, s.identity, i.skew)
	}
}

func (s *metadataStore) stop() {
	w := s.copies.w
	for _, i := range s.processes() {
		w.kill(i)
	}
	w.instances = slices.DeleteFunc(w.instances, func(i *instance) bool { return i.store == s })
	w.quiesce()
}

// mayTakeOver reports whether a takeover by the store is under way, or has failed and may still take effect.
func (s *metadataStore) mayTakeOver() bool {
	w := s.copies.w
	w.net.mu.Lock()
	defer w.net.mu.Unlock()
	return slices.ContainsFunc(w.ops, func(o *op) bool { return o.inst.store == s && o.kind() == takeOverOp }) ||
		slices.ContainsFunc(w.net.late, func(r *request) bool { return r.inst.store == s && w.opKinds[r.label] == takeOverOp })
}

// restart begins a new run. The processes build new services. Their old ones lose the metadata store, but not the bucket.
func (s *metadataStore) restart() bool {
	c, w := s.copies, s.copies.w
	s.identity.Run, s.standby = c.newRun(), nil
	w.logf("%s restarts as %v", s, s.identity)
	c.restarted(s)
	for at, old := range w.instances {
		if old.store == s {
			w.resume(old)
			old.system.Hub.Close()
			w.quiesce()
			w.instances[at] = s.newProcess()
			w.logf("i%d continues as i%d", old.number, w.instances[at].number)
		}
	}
	return true
}

// stallStandby lets the standby miss the commits from now on.
func (s *metadataStore) stallStandby() bool {
	lag := maxLagWhileWaiting
	if s.status().State == bucketowner.StateOpen {
		lag = maxLag
	}
	s.standby, s.promoteBy, s.standbyLacksObjects = s.rawMeta.Clone(), time.Now().Add(lag), false
	s.copies.w.logf("the replication of %s stalls", s)
	return true
}

// failOver promotes the standby, unless that is too far behind.
func (s *metadataStore) failOver() {
	w, standby := s.copies.w, s.standby
	if time.Now().After(s.promoteBy) {
		s.standby = nil
		return
	}
	before, _ := s.rawMeta.Get(w.background(), record.DeletionGateKey())
	if after, _ := standby.Get(w.background(), record.DeletionGateKey()); after.Version != before.Version {
		w.count("failovers that lose a commit of the gate")
	}
	w.logf("%s fails over", s)
	if s.standbyLacksObjects {
		s.intactSince = damaged
	}
	clear(s.batches)
	s.setRecords(standby)
	s.restart()
}

// execute wraps the execution of a request of one of the store's processes.
func (s *metadataStore) execute(ctx context.Context, r *request, do func(late bool) (any, error)) func(bool) (any, error) {
	c, w := s.copies, s.copies.w
	deadline, hasDeadline := ctx.Deadline()
	return func(late bool) (value any, err error) {
		switch {
		case r.object && !w.healed.Load() && time.Now().Before(s.outageUntil):
			w.count("requests during an outage of the bucket")
			return nil, lostResponse(r)
		case r.object && hasDeadline && time.Since(deadline) > maxTransit, !r.object && r.inst.identity != s.identity:
			return nil, lostResponse(r)
		}
		if r.write && r.key == record.DeletionGateKey().String() && c.mustBeReplicated(r) {
			s.standby = nil
		}
		if r.write && !s.isIntact() && strings.Contains(r.name, "put files") {
			s.filesIncomplete = true
		}
		c.request = r
		w.withReplica(s.replica, func() { value, err = do(late) })
		return value, err
	}
}

// status returns the true state of the store's gate.
func (s *metadataStore) status() bucketowner.Status {
	w := s.copies.w
	status, err := s.gateStores(s.rawMeta, s.rawBlobs, time.Now).Gate().Check(w.background())
	if err != nil {
		w.violation("errors", "check the gate of %s: %v", s, err)
	}
	return status
}

func (s *metadataStore) deletes() bool {
	status := s.status()
	return status.Deletes()
}

// reachableObjects returns the keys of the objects that hold the store's messages.
func (s *metadataStore) reachableObjects() (keys []string) {
	for _, name := range compacttest.Audit(s.rawMeta.All(), nil, s.copies.w.clients.now()).Lost {
		if key, isObject := strings.CutPrefix(name, "b/"); isObject {
			keys = append(keys, key)
		}
	}
	return keys
}

// neededObjects returns the keys of the store's files, and of the objects that its refs and garbage records name.
func (s *metadataStore) neededObjects() []string {
	keys := sortedKeys(s.files)
	for _, item := range s.rawMeta.All() {
		if g, ok := item.Record.(*record.Garbage); ok {
			if move := g.PageMove(); move != nil {
				keys = append(keys, move.Object)
			}
			for _, run := range g.Runs {
				keys = append(keys, run.Object)
			}
		}
		for ref := range record.RefsIn(item.Record) {
			keys = append(keys, ref.Object)
		}
	}
	return keys
}

// objectOfUsage returns the object that a record holds a reference or a release of, or "" if it is another kind of record.
func objectOfUsage(r meta.Record) string {
	switch r := r.(type) {
	case *record.ObjectReference:
		return r.Object
	case *record.ObjectRelease:
		return r.Run.Object
	}
	return ""
}

// sharedBucket is a versioned bucket, which reports its changes to the model.
type sharedBucket struct {
	blob.Store
	raw     *memblob.Store
	copies  *copies
	deleted map[string]deletedObject
	// backdate is the time of the object that is being undeleted, or zero.
	backdate time.Time
}

type deletedObject struct {
	data     []byte
	modified time.Time
}

func newSharedBucket(c *copies) *sharedBucket {
	b := &sharedBucket{copies: c, deleted: make(map[string]deletedObject)}
	// Without a reporter, because undelete and a stalled rotation write keys that have been deleted.
	b.raw = memblob.New(nil, b.now, memblob.Options{IDs: c.w.ids.ids()})
	b.Store = blobtest.Checked(c.w.model, b.raw)
	return b
}

func (b *sharedBucket) now() time.Time {
	if b.backdate.IsZero() {
		return time.Now()
	}
	return b.backdate
}

// Put implements blob.Store.
func (b *sharedBucket) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	info, err := b.Store.Put(ctx, key, r, want)
	switch {
	case err != nil:
	case blob.IsOwnerKey(key):
		b.copies.checkToken(key)
	case strings.HasPrefix(key, blob.PrefixFiles):
		b.copies.checkFile(key)
	}
	return info, err
}

// Delete implements blob.Store.
func (b *sharedBucket) Delete(ctx context.Context, keys ...string) error {
	var existing []string
	for _, key := range keys {
		if key == b.copies.latestToken {
			b.copies.w.violation(ruleTokenDeleted, "%s deletes %s", b.copies.request, key)
		}
		if info, err := b.raw.Head(ctx, key); err == nil && !blob.IsOwnerKey(key) {
			data, _ := b.raw.Get(ctx, key, blob.Span{}, nil) // it exists
			b.deleted[key] = deletedObject{data, info.Modified}
			existing = append(existing, key)
		}
	}
	if len(existing) > 0 {
		b.copies.checkDeletion(existing)
	}
	return b.Store.Delete(ctx, keys...)
}

// AbortMultipart implements blob.Store.
func (b *sharedBucket) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	b.copies.w.count("uploads aborted")
	b.copies.checkDeletion(nil)
	return b.Store.AbortMultipart(ctx, up)
}

func (b *sharedBucket) has(key string) bool {
	_, err := b.raw.Head(context.Background(), key)
	return err == nil
}

func (b *sharedBucket) undelete(key string) {
	old, ok := b.deleted[key]
	if !ok {
		return
	}
	b.backdate = old.modified
	if _, err := b.raw.Put(context.Background(), key, bytes.NewReader(old.data), blob.Expected{Size: int64(len(old.data))}); err == nil {
		b.copies.w.count("objects undeleted")
	}
	b.backdate = time.Time{}
}
