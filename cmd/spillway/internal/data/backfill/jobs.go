package backfill

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"hash/maphash"
	"io"
	"iter"
	"math"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/spool"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/client"
)

const (
	// memoryBytes is the size up to which a list needs no temporary file.
	memoryBytes = 16 << 20
	// largeBytes is the size from which hashing or copying a body takes much longer than waking another thread or making a system call.
	largeBytes = 256 << 10
	// indexInterval is the number of jobs between two entries of Jobs.index.
	indexInterval = 1000
	// maxCompared bounds the memory for counting duplicates that are not skipped.
	maxCompared = 1_000_000
)

// Jobs is a validated list of jobs. It keeps a copy of them, in a temporary file if they are large, so that the jobs that
// are sent are exactly those of the checksum, even if their input is a stream or changes meanwhile.
type Jobs struct {
	// SkipDuplicates makes Add omit a job that has the key of an earlier one, and its dedup ID or else its headers and body.
	SkipDuplicates bool
	// Duplicates counts such jobs. Unless they are skipped, only repeats of the first maxCompared jobs are found.
	Duplicates uint64
	// HasKeys reports whether any job has a key.
	HasKeys bool

	count uint64
	sum   hash.Hash
	// seen has the fingerprint of each job: its hash by each of fingerprints. With 128 bits and random seeds, distinct jobs do not collide in practice.
	seen         map[[2]uint64]struct{}
	fingerprints [2]maphash.Hash
	// encoded has the content of each job, followed by its time to live. writer joins the small writes to it.
	encoded *spool.Buffer
	writer  *bufio.Writer
	// flush ends the writing. Several senders may call it.
	flush func() error
	// fields is the reused buffer of job.content.
	fields []byte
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
	// largeBody replaces Body in a job from Jobs.from, if that is too large to send inline.
	largeBody *io.SectionReader
}

// NewJobs returns an empty list. The caller must close it.
func NewJobs() *Jobs {
	encoded := &spool.Buffer{MemoryLimit: memoryBytes, Limit: math.MaxInt64}
	writer := bufio.NewWriterSize(encoded, largeBytes)
	return &Jobs{
		sum: sha256.New(), seen: make(map[[2]uint64]struct{}), validator: batch.NewEncoder(batch.Options{}),
		encoded: encoded, writer: writer, flush: sync.OnceValue(writer.Flush),
	}
}

// Len returns the number of jobs.
func (j *Jobs) Len() uint64 { return j.count }

// Close deletes the temporary file.
func (j *Jobs) Close() { j.encoded.Close() }

// InvalidJobError is the error for a message that cannot be a job. The list is still usable.
type InvalidJobError struct{ error }

// Add appends a copy of a job. It must not be called once the jobs are being sent.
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

// countDuplicate remembers a job, and reports whether it repeats an earlier one.
func (j *Jobs) countDuplicate(next *job, identity content) bool {
	if len(next.DedupID) > 0 {
		identity = content{next.DedupID, {0}, next.Key} // a dedup ID has no NUL
	}
	var fingerprint [2]uint64
	for i := range j.fingerprints {
		j.fingerprints[i].Reset()
		identity.hash(&j.fingerprints[i])
		fingerprint[i] = j.fingerprints[i].Sum64()
	}
	_, seen := j.seen[fingerprint]
	if seen {
		j.Duplicates++
	}
	if j.SkipDuplicates || len(j.seen) < maxCompared {
		j.seen[fingerprint] = struct{}{}
	}
	return seen
}

func (j *Jobs) add(next *job) error {
	content := next.content(&j.fields)
	if j.SkipDuplicates && j.countDuplicate(next, content) {
		return nil
	}
	j.validator.Reset()
	withoutBody := next.Record // a large body is uploaded, and so has another limit
	withoutBody.Body = nil
	if err := j.validator.Add(&withoutBody); err != nil {
		return InvalidJobError{err}
	}
	if len(next.Body) < largeBytes {
		content.hash(j.sum)
	} else { // this takes about as long as all that follows
		var hashing sync.WaitGroup
		defer hashing.Wait()
		hashing.Go(func() { content.hash(j.sum) })
	}
	if !j.SkipDuplicates {
		j.countDuplicate(next, content)
	}
	if j.count%indexInterval == 0 {
		j.index = append(j.index, j.encoded.Content().Size()+int64(j.writer.Buffered()))
	}
	j.count++
	j.HasKeys = j.HasKeys || len(next.Key) > 0
	// The checksum omits the time to live, which depends on the clock if the input has an expiry time.
	var ttl [binary.MaxVarintLen64]byte
	for _, part := range [...][]byte{content[0], content[1], content[2], binary.AppendUvarint(ttl[:0], uint64(next.TTL))} {
		if _, err := j.writer.Write(part); err != nil {
			return fmt.Errorf("cannot store the list of jobs: %w", err)
		}
	}
	return nil
}

// checksum identifies the jobs and their order, however the input has encoded them.
func (j *Jobs) checksum() string { return hex.EncodeToString(j.sum.Sum(nil)) }

// from iterates over the jobs after the first skip. An error ends the iteration.
func (j *Jobs) from(skip uint64) iter.Seq2[*job, error] {
	return func(yield func(*job, error) bool) {
		if skip >= j.count {
			return
		}
		if err := j.flush(); err != nil {
			yield(nil, fmt.Errorf("cannot store the list of jobs: %w", err))
			return
		}
		all, start := j.encoded.Content(), j.index[skip/indexInterval]
		section := io.NewSectionReader(all, start, all.Size()-start)
		r := bufio.NewReader(section)
		for n := skip - skip%indexInterval; n < j.count; n++ {
			next, err := readJob(r, section)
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

// content is the part of an encoded job that the checksum covers: the bytes before the body, the body, and those after it.
type content [3][]byte

func (c content) hash(h hash.Hash) {
	for _, part := range c {
		h.Write(part)
	}
}

// fields returns the fields of the content. Changing them would keep existing backfills from resuming.
func (j *job) fields() []*[]byte {
	return []*[]byte{&j.Key, (*[]byte)(&j.Headers), &j.Body, &j.DedupID, &j.deadLetterID}
}

// content puts its length before each field. It overwrites buffer with all but the body, which it does not copy.
func (j *job) content(buffer *[]byte) content {
	encoded, bodyAt := (*buffer)[:0], 0
	for _, field := range j.fields() {
		encoded = binary.AppendUvarint(encoded, uint64(len(*field)))
		if field == &j.Body {
			bodyAt = len(encoded)
		} else {
			encoded = append(encoded, *field...)
		}
	}
	*buffer = encoded
	return content{encoded[:bodyAt], j.Body, encoded[bodyAt:]}
}

// readJob reads from r, which buffers section.
func readJob(r *bufio.Reader, section *io.SectionReader) (*job, error) {
	next := new(job)
	for _, field := range next.fields() {
		size, err := binary.ReadUvarint(r)
		switch {
		case err != nil, size == 0:
		case field == &next.Body && size > maxInlineBytes:
			var end int64
			end, err = section.Seek(int64(size)-int64(r.Buffered()), io.SeekCurrent)
			next.largeBody = io.NewSectionReader(section, end-int64(size), int64(size))
			r.Reset(section)
		default:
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
