package backfill

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"hash/maphash"
	"io"
	"iter"
	"os"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/client"
)

const (
	// memoryBytes is the size up to which a list needs no temporary file.
	memoryBytes = 16 << 20
	// backgroundHashBytes is the size from which hashing a job takes much longer than waking another thread for it.
	backgroundHashBytes = 256 << 10
	// indexInterval is the number of jobs between two entries of Jobs.index.
	indexInterval = 1000
	// maxCompared bounds the memory for counting duplicates that are not skipped.
	maxCompared = 1_000_000
)

// Jobs is a validated list of jobs. It keeps a copy of them, in a temporary file if they are large, so that the jobs that
// are sent are exactly those of the checksum, even if their input is a stream or changes meanwhile.
type Jobs struct {
	// SkipDuplicates makes Add omit a job that has the dedup ID, or else the key, headers and body, of an earlier one.
	SkipDuplicates bool
	// Duplicates counts such jobs. Unless they are skipped, only repeats of the first maxCompared jobs are found.
	Duplicates uint64
	// HasKeys reports whether any job has a key.
	HasKeys bool

	count uint64
	sum   hash.Hash
	// hashing adds the last job to sum. Until it is done, that job's bytes in buffer must not be overwritten.
	hashing sync.WaitGroup
	// seen has the fingerprint of each job: a hash for each of seeds. With 128 bits and random seeds, distinct jobs do not collide in practice.
	seen  map[[2]uint64]struct{}
	seeds [2]maphash.Seed
	// The encoded jobs are the first fileBytes of file, followed by buffer.
	file      *os.File
	fileBytes int64
	buffer    []byte
	// index has the position of every indexInterval-th job.
	index     []int64
	validator *batch.Encoder

	// retryOf is set if the jobs are the failures of a backfill, whose dead letters are in deadLetterTopic.
	retryOf         *Backfill
	deadLetterTopic string
}

// job is an entry of Jobs.
type job struct {
	batch.Record
	// deadLetterID, if set, names the dead letter that has the body, which is too large to copy before it is sent.
	deadLetterID []byte
}

// NewJobs returns an empty list. The caller must close it.
func NewJobs() *Jobs {
	return &Jobs{
		sum: sha256.New(), seen: make(map[[2]uint64]struct{}), seeds: [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()},
		buffer:    make([]byte, 0, 2*memoryBytes), // growing would copy it several times, and untouched pages cost nothing
		validator: batch.NewEncoder(batch.Options{}),
	}
}

// Len returns the number of jobs.
func (j *Jobs) Len() uint64 { return j.count }

// Close deletes the temporary file.
func (j *Jobs) Close() {
	if j.file != nil {
		_ = j.file.Close()
	}
}

// InvalidJobError is the error for a message that cannot be a job. The list is still usable.
type InvalidJobError struct{ error }

// Add appends a job.
func (j *Jobs) Add(m client.Message) error {
	if m.Delay != nil && *m.Delay > 0 || !m.DeliverAt.IsZero() {
		return InvalidJobError{errors.New("has a delay or a due time, which the jobs of a backfill cannot have")}
	}
	headers, err := batch.MakeHeaders(m.Headers)
	if err != nil {
		return InvalidJobError{err}
	}
	next := job{Record: batch.Record{Key: m.Key, Headers: headers, Body: m.Body, TTL: m.TTL}}
	if m.DedupID != "" {
		next.DedupID = []byte(m.DedupID)
	}
	return j.add(&next)
}

func (j *Jobs) isDuplicate(dedupID, content []byte) bool {
	identity := dedupID
	if len(identity) == 0 {
		identity = content
	}
	fingerprint := [2]uint64{maphash.Bytes(j.seeds[0], identity), maphash.Bytes(j.seeds[1], identity)}
	_, seen := j.seen[fingerprint]
	if j.SkipDuplicates || len(j.seen) < maxCompared {
		j.seen[fingerprint] = struct{}{}
	}
	return seen
}

func (j *Jobs) add(next *job) error {
	j.hashing.Wait()
	start := len(j.buffer)
	extended := next.appendContent(j.buffer)
	content := extended[start:]
	if j.isDuplicate(next.DedupID, content) {
		j.Duplicates++
		if j.SkipDuplicates {
			return nil
		}
	}
	j.validator.Reset()
	withoutBody := next.Record // a large body is uploaded, and so has another limit
	withoutBody.Body = nil
	if err := j.validator.Add(&withoutBody); err != nil {
		return InvalidJobError{err}
	}
	if j.count%indexInterval == 0 {
		j.index = append(j.index, j.fileBytes+int64(start))
	}
	j.count++
	j.HasKeys = j.HasKeys || len(next.Key) > 0
	if len(content) < backgroundHashBytes {
		j.sum.Write(content)
	} else { // meanwhile the job is written to the file, and the caller reads the next one
		j.hashing.Go(func() { j.sum.Write(content) })
	}
	// The checksum omits the time to live, which depends on the clock if the input has an expiry time.
	j.buffer = binary.AppendUvarint(extended, uint64(next.TTL))
	if len(j.buffer) < memoryBytes {
		return nil
	}
	if err := j.spill(); err != nil {
		return fmt.Errorf("copy the jobs to the temporary folder (%s): %w", osfile.TempDirVariable, err)
	}
	return nil
}

func (j *Jobs) spill() (err error) {
	if j.file == nil {
		if j.file, err = osfile.CreateScratch("spillway-backfill-"); err != nil {
			return err
		}
	}
	if _, err := j.file.Write(j.buffer); err != nil {
		return err
	}
	j.fileBytes += int64(len(j.buffer))
	j.buffer = j.buffer[:0]
	return nil
}

// checksum identifies the jobs and their order, however the input has encoded them.
func (j *Jobs) checksum() string {
	j.hashing.Wait()
	return hex.EncodeToString(j.sum.Sum(nil))
}

// from iterates over the jobs after the first skip. An error ends the iteration.
func (j *Jobs) from(skip uint64) iter.Seq2[*job, error] {
	return func(yield func(*job, error) bool) {
		if skip >= j.count {
			return
		}
		start := j.index[skip/indexInterval]
		var content io.Reader = bytes.NewReader(j.buffer[max(start-j.fileBytes, 0):])
		if start < j.fileBytes {
			content = io.MultiReader(io.NewSectionReader(j.file, start, j.fileBytes-start), content)
		}
		r := bufio.NewReader(content)
		for n := skip - skip%indexInterval; n < j.count; n++ {
			next, err := readJob(r)
			if err != nil {
				yield(nil, fmt.Errorf("read the temporary copy of the jobs: %w", err))
				return
			}
			if n >= skip && !yield(next, nil) {
				return
			}
		}
	}
}

// content returns the fields that the checksum covers. Changing them would keep existing backfills from resuming.
func (j *job) content() []*[]byte {
	return []*[]byte{&j.Key, (*[]byte)(&j.Headers), &j.Body, &j.DedupID, &j.deadLetterID}
}

func (j *job) appendContent(to []byte) []byte {
	for _, field := range j.content() {
		to = binary.AppendUvarint(to, uint64(len(*field)))
		to = append(to, *field...)
	}
	return to
}

func readJob(r *bufio.Reader) (*job, error) {
	next := new(job)
	for _, field := range next.content() {
		size, err := binary.ReadUvarint(r)
		if err == nil && size > 0 {
			*field = make([]byte, size)
			_, err = io.ReadFull(r, *field)
		}
		if err != nil {
			return nil, err
		}
	}
	ttl, err := binary.ReadUvarint(r)
	next.TTL = time.Duration(ttl)
	return next, err
}
