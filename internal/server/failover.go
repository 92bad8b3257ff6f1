package server

import (
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/monitor/lossreport"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/primary"
)

// Binding is a server's storage, bound to one primary of its database (see package primary).
type Binding struct {
	// Primary is nil if the storage cannot fail over.
	Primary *primary.Primary
	Meta    meta.Store
	Locker  consume.Locker      // nil if Meta has no locks
	Cache   consume.RecordCache // nil if Meta has none
	Blob    blob.Store
	// Owner names and identifies the stores for their deletion gate. It is nil unless Blob is a bucket.
	Owner *bucketowner.Stores
	// Partitions is nil unless Meta can read partitions in batches.
	Partitions meta.PartitionReader
	// Relay, if not nil, wakes the consumers of other processes and invalidates their caches. The server runs it.
	Relay notify.Relay
	// Maintenance, if not nil, enables POST /fsck and POST /backup.
	Maintenance *Maintenance
	// Close releases the stores.
	Close func()
}

func (o *Options) bind() Binding {
	if o.Bind != nil {
		return o.Bind()
	}
	return Binding{Meta: o.Meta, Blob: o.Blob, Owner: o.Owner, Maintenance: o.Maintenance, Close: func() {}}
}

// replaced returns a channel that is closed once the stores reject all calls.
func (b *Binding) replaced() <-chan struct{} {
	if b.Primary == nil {
		return nil
	}
	return b.Primary.Replaced()
}

// current returns the service set that serves new requests. If its primary has been replaced, the first caller builds the
// next service set. A request that is in progress stays with the old one, and fails at its next store call.
func (s *Server) current() *serviceSet {
	set := s.services.Load()
	select {
	case <-set.stores.replaced():
		return s.replace(set)
	default:
		return set
	}
}

// replace builds and starts the successor of old, unless that exists already, and returns it.
func (s *Server) replace(old *serviceSet) *serviceSet {
	s.mu.Lock()
	defer s.mu.Unlock()
	if set := s.services.Load(); set != old || !s.serving {
		return set
	}
	next := s.newServiceSet(old)
	next.api.Store(old.api.Load()) // the new API takes over its memory budget
	s.reportFailover(old.stores.Primary.ID, next.stores.Primary)
	old.sys.Triggers.ReplaceWith(next.sys.Triggers)
	s.activate(next)
	s.background.Go(func() {
		old.stop()
		s.inheritDueTimes(old)
		old.stores.Close()
	})
	return next
}

// inheritDueTimes keeps the delayed messages that a stopped service set was waiting for from depending on the next visit of their topics.
func (s *Server) inheritDueTimes(old *serviceSet) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for topic, at := range old.worker.Timers.TakeAll() {
		s.services.Load().worker.Timers.Set(topic, at)
	}
}

// reportFailover logs a change of the primary, and counts it if it may be a promotion.
func (s *Server) reportFailover(from primary.ID, next *primary.Primary) {
	logger, to := s.options.Logger, next.ID
	if next.Copied {
		logger.Warn("the database was restored, upgraded or moved; the server has discarded its caches and continues with that data")
		return
	}
	switch to.Timeline {
	case 0:
		s.metrics.failovers.Inc()
		logger.Warn("the database has failed over or restarted; it hides its timeline, which would tell the two apart")
	case from.Timeline:
		logger.Info("the database has restarted")
	default:
		s.metrics.failovers.Inc()
		logger.Warn("the database has failed over: a standby was promoted; unless it was synchronous, the last acknowledged messages may be lost",
			"timeline", to.Timeline, "previous_timeline", from.Timeline)
	}
}

// activate makes set serve all later requests, and starts its jobs. The caller holds mu.
func (s *Server) activate(set *serviceSet) {
	if s.options.Prepare != nil {
		set.configAPI = set.newConfigAPI(s.options.AWSAccount, true)
	}
	set.installAPI(&s.reloaded, s.cert)
	s.services.Store(set)
	if set.journal != nil {
		set.tasks.Go(func() {
			s.losses.Run(set.lifetime, set.journal, lossreport.Stores{Meta: set.records, Blob: set.objects})
		})
	}
	set.startTasks()
	s.dispatchers.Go(func() { set.triggers.run(set.sys.Triggers) })
	s.background.Go(func() {
		select {
		case <-set.stores.replaced():
			s.replace(set) // the jobs must continue even if no request arrives
		case <-set.triggers.lifetime.Done():
		}
	})
}

// lostMessages counts the messages that recent failovers have lost.
func (s *Server) lostMessages(set *serviceSet) (messages uint64) {
	if set.journal == nil {
		return 0
	}
	for _, loss := range s.losses.Losses(set.lifetime, set.records, "") {
		messages += loss.Messages
	}
	return messages
}
