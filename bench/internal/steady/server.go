package steady

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/machine"
	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/process"
	"github.com/spillway-mq/spillway/bench/internal/systems/postgres"
	"github.com/spillway-mq/spillway/bench/internal/systems/spillway"
	"github.com/spillway-mq/spillway/bench/internal/systems/sqs"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
)

// quietBytes is the size of a message of the quiet topic, and of a job that fails. It is too large to be stored in a record.
const quietBytes = 20_000

// server is a running server with the queue of a case.
type server struct {
	*spillway.Instance
	db    *postgres.Database // nil on embedded storage
	queue peer.Queue
	// quiet sends to a topic that keeps its few messages. They stay behind in the packs of the busy topic, which must then be
	// compacted. It is nil for a queue.
	quiet peer.Sender
	// failing is the job queue with retries and cancels, if the case has jobs.
	failing *spillway.Jobs
}

// start starts the processes and creates the queue. stop must be called even if it fails.
func (s *server) start(ctx context.Context, c *Case, o Options, accelerated bool) (err error) {
	retention := c.retention
	var flags, settings []string
	if accelerated {
		o.Start.Spillway = o.Accelerated
		if !o.Floor {
			retention = o.realTime(retention)
		}
		settings = []string{"autovacuum_naptime=1s", "checkpoint_timeout=30s"} // the lowest that PostgreSQL accepts
		if o.Profile != "" {
			flags = []string{"--pprof"}
		}
	}
	databaseURL := ""
	if c.Postgres {
		if s.db, err = postgres.StartDatabase(ctx, o.Start, settings...); err != nil {
			return err
		}
		databaseURL = s.db.URL()
	}
	if s.Instance, err = spillway.StartInstance(ctx, o.Start, databaseURL, flags...); err != nil {
		return err
	}
	spec := peer.Spec{Name: "bench", Groups: c.load.Groups, Size: c.load.Size, Batch: c.load.Batch}
	if c.jobs {
		if s.queue, err = s.JobQueue(ctx, spec, retention); err != nil {
			return err
		}
		s.failing, err = s.FailingJobs(ctx, "failing", retention)
		return err
	}
	if c.Queue {
		s.queue, err = sqs.CreateQueues(ctx, s.URL, spec, c.queues)
		return err
	}
	if s.queue, err = s.Topic(ctx, spec, retention); err != nil {
		return err
	}
	quiet, err := s.Topic(ctx, peer.Spec{Name: "quiet", Size: quietBytes, Batch: 1}, 0)
	if err != nil {
		return err
	}
	s.quiet, err = quiet.Sender(ctx, 0)
	return err
}

// stop ends the processes.
func (s *server) stop() {
	if s.Instance != nil {
		s.Stop()
	}
	if s.db != nil {
		s.db.Stop()
	}
}

// deleteData deletes the data of a stopped server, but not its logs.
func (s *server) deleteData() {
	if s.Instance != nil {
		_ = os.RemoveAll(s.DataDir)
	}
	if s.db != nil {
		_ = os.RemoveAll(s.db.Dir())
	}
}

// applySideLoad is called once for each sample.
func (s *server) applySideLoad(ctx context.Context) error {
	switch body := bytes.Repeat([]byte{'x'}, quietBytes); {
	case s.quiet != nil:
		return s.quiet.Send(ctx, [][]byte{body})
	case s.failing != nil:
		return s.failing.FailAndRetry(ctx, body)
	}
	return nil
}

// sample reads the counters of the server, its database and the kernel.
func (s *server) sample(ctx context.Context) (sample, error) {
	text, err := s.get(ctx, "/metrics")
	if err != nil {
		return sample{}, err
	}
	metrics := string(text)
	next := sample{
		merged:    sumMetric(metrics, `spillway_compactor_messages_total{action="merged"}`),
		repacked:  sumMetric(metrics, `spillway_compactor_messages_total{action="repacked"}`),
		released:  sumMetric(metrics, `spillway_compactor_messages_total{action="released"}`),
		dropped:   sumMetric(metrics, "spillway_dropped_messages_total{"),
		packMoved: sumMetric(metrics, "spillway_objects_moved_bytes_total "),
		metaBytes: sumMetric(metrics, "spillway_meta_file_bytes "),
	}
	if s.failing != nil {
		if next.deadBytes, err = s.failing.DeadLetterBytes(ctx); err != nil {
			return next, err
		}
	}
	pids := s.Pids()
	if s.db == nil {
		next.disk, next.deviceWritten = diskspace.Allocated(s.DataDir), machine.DeviceWritten(s.DataDir)
	} else {
		upkeep, err := s.db.Upkeep(ctx)
		if err != nil {
			return next, err
		}
		next.disk, next.vacuums, next.checkpoints = upkeep.Bytes, upkeep.Vacuums, upkeep.Checkpoints
		next.deviceWritten = machine.DeviceWritten(s.db.Dir())
		pids = append(pids, s.db.Pids()...)
	}
	own, ownErr := process.Used(pids)
	children, childrenErr := process.ChildrenCPU(pids)
	next.cpu = own.CPU + children
	next.written, err = process.Written(pids)
	return next, errors.Join(ownErr, childrenErr, err)
}

// sumMetric adds up the series whose lines begin with prefix.
func sumMetric(metrics, prefix string) int64 {
	var sum float64
	for line := range strings.Lines(metrics) {
		if strings.HasPrefix(line, prefix) {
			value, _ := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
			sum += value
		}
	}
	return int64(sum)
}

// profile waits for delay, and then writes a CPU profile of the server to a file. Both durations are in real time.
func (s *server) profile(ctx context.Context, file string, delay, duration time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(delay):
	}
	data, err := s.get(ctx, fmt.Sprintf("/debug/pprof/profile?seconds=%d", max(1, duration/time.Second)))
	if err != nil {
		return err
	}
	return os.WriteFile(file, data, 0o600)
}

func (s *server) get(ctx context.Context, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.URL+path, http.NoBody)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept-Encoding", "identity") // compression would take the server's time
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s", path, resp.Status)
	}
	return io.ReadAll(resp.Body)
}
