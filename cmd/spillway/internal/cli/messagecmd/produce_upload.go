package messagecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"mime"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/digest"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file implements produce --format raw --by-reference, which uploads each input as the body of one message.

// contentTypeAuto is the value of --content-type that takes the type from each file's extension.
const contentTypeAuto = "auto"

// uploadsWholeInput reports whether each input is uploaded unchanged, as an object of its own.
func (s *produceSettings) uploadsWholeInput() bool {
	return s.load.Input.Format == input.Raw && s.sender.ByReference
}

// applyUploadFlags applies --content-type and --key-from-name to s, and validates the number of files.
func (f *produceFlags) applyUploadFlags(fs *pflag.FlagSet, files []string, s *produceSettings) error {
	s.keyFromName, s.typeFromName = f.keyFromName, f.contentType == contentTypeAuto
	uploadsFiles := s.uploadsWholeInput() && len(files) > 0 && files[0] != "-"
	_, hasTypeHeader := s.load.Headers[queue.HeaderContentType]
	switch {
	case len(files) > 1 && !s.uploadsWholeInput():
		return exit.Usagef("unexpected argument after FILE: several files need --format raw --by-reference")
	case len(files) > 1 && f.dedupID != "":
		return exit.Usagef("--dedup-id applies to a single message, and cannot be used with several files")
	case s.keyFromName && !uploadsFiles:
		return exit.Usagef("--key-from-name needs FILE and --format raw --by-reference")
	case s.typeFromName && !uploadsFiles:
		return exit.Usagef("--content-type auto needs FILE and --format raw --by-reference")
	case s.typeFromName && hasTypeHeader:
		return errTwoContentTypes()
	case !fs.Changed("content-type") || s.typeFromName:
		return nil
	}
	var err error
	s.load.Headers, err = addContentType(s.load.Headers, f.contentType)
	return err
}

// addContentType validates the value of --content-type, other than auto, and returns the headers with it.
func addContentType(headers map[string]string, contentType string) (map[string]string, error) {
	if _, has := headers[queue.HeaderContentType]; has {
		return nil, errTwoContentTypes()
	}
	if mediaType, _, err := mime.ParseMediaType(contentType); err != nil || !strings.Contains(mediaType, "/") {
		return nil, exit.Usagef("--content-type: %q is neither a media type, such as video/mp4, nor auto", contentType)
	}
	headers = withContentType(headers, contentType)
	return headers, queue.ValidateHeaders("--content-type", headers)
}

func errTwoContentTypes() error {
	return exit.Usagef("specify either --content-type or --header content-type, not both")
}

func withContentType(headers map[string]string, contentType string) map[string]string {
	all := map[string]string{queue.HeaderContentType: contentType}
	maps.Copy(all, headers)
	return all
}

// uploadFile is an input that becomes the body of one message.
type uploadFile struct {
	name string
	size int64
	// content is nil for one of several files, which is opened only when its turn comes.
	content io.ReadSeeker
}

// filesSource returns a source for several files. It checks all of them, so that a misspelled name sends nothing.
func filesSource(paths []string) (*source, error) {
	s := &source{name: fmt.Sprintf("%d files", len(paths)), close: func() {}}
	for _, path := range paths {
		if path == "-" || strings.HasPrefix(path, s3Scheme) {
			return nil, exit.Usagef("standard input or an S3 object must be the only input")
		}
		info, err := os.Stat(path)
		switch {
		case err != nil:
			return nil, err
		case !info.Mode().IsRegular():
			return nil, exit.Usagef("%s is not a regular file, as each of several files must be", path)
		case info.Size() > queue.MaxUploadBytes:
			return nil, tooLongToUpload(path)
		}
		s.size += info.Size()
		s.uploads = append(s.uploads, uploadFile{name: path, size: info.Size()})
	}
	return s, nil
}

func tooLongToUpload(name string) error {
	return exit.Usagef("%s: is longer than %d bytes, the limit of an upload", name, int64(queue.MaxUploadBytes))
}

// uploadFiles returns the inputs of a source whose size is known.
func (s *source) uploadFiles() []uploadFile {
	if s.uploads != nil {
		return s.uploads
	}
	content := s.r.(io.ReadSeeker) //nolint:forcetypeassert // every source with a size can seek
	if strings.HasPrefix(s.name, s3Scheme) {
		// Hide ReadAt. Parallel parts would evict each other's blocks from the cache of the object's reader.
		content = struct{ io.ReadSeeker }{content}
	}
	return []uploadFile{{name: s.name, size: s.size, content: content}}
}

// pendingUpload is a file that the producer has accepted, or has rejected with err.
type pendingUpload struct {
	uploadFile
	message client.Message
	sum     digest.Sum
	future  *client.Future
	err     error
}

// sendFiles uploads the inputs, several at a time, and submits each as a message.
func (run *produceRun) sendFiles(ctx context.Context) (sum digest.Sum, err error) {
	options := run.sender
	options.Ordered = false // an ordered producer uploads one body at a time; the order within a key holds anyway
	options.Lanes = cmp.Or(options.Lanes, 1)
	options.DeliveryTimeout = min(run.s.Timeout, maxDeliveryTimeout)
	producer, err := client.NewProducer(run.s.Client, run.topic, options)
	if err != nil {
		return sum, err
	}
	producer.OnRetry(run.report.Unavailable)
	sending, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	files := run.src.uploadFiles()
	pending := make(chan *pendingUpload, len(files))
	go func() {
		defer close(pending)
		for _, file := range files {
			pending <- run.startUpload(sending, producer, file)
		}
		_ = producer.Close(sending) // only repeats the errors of the results
	}()
	for u := range pending {
		result := u.wait()
		switch {
		case result.Err == nil:
			run.countUpload(u, &result)
			sum.Merge(u.sum)
		case len(files) == 1:
			abort(result.Err)
		case sending.Err() != nil: // the cause is reported once, as the command's error
			run.counts.Read.Add(1)
			run.counts.Failed.Add(1)
		default:
			run.counts.Read.Add(1)
			run.counts.Failed.Add(1)
			run.report.Failed(u.name, result.Err)
			if load.IsFatal(result.Err) {
				abort(result.Err)
			} else if run.load.FailFast {
				abort(load.ErrFailFast)
			}
		}
	}
	if run.counts.Sent.Load() == uint64(len(files)) {
		return sum, nil
	}
	return sum, context.Cause(sending)
}

// startUpload passes a file to the producer.
func (run *produceRun) startUpload(ctx context.Context, producer *client.Producer, file uploadFile) *pendingUpload {
	u := &pendingUpload{uploadFile: file, message: client.Message{
		Key: run.load.Key, Headers: run.load.Headers, Delay: run.load.Delay, DeliverAt: run.load.DeliverAt, TTL: run.load.TTL, DedupID: run.load.DedupID,
	}}
	if run.keyFromName {
		u.message.Key = []byte(filepath.Base(file.name))
	}
	if run.typeFromName {
		if contentType := mime.TypeByExtension(filepath.Ext(file.name)); contentType != "" {
			u.message.Headers = withContentType(u.message.Headers, contentType)
		}
	}
	u.err = context.Cause(ctx)
	if u.err == nil && run.load.Checksum {
		u.sum, u.err = run.checksumOf(ctx, file)
	}
	if u.err != nil {
		return u
	}
	var reported int64
	options := client.UploadOptions{Progress: func(done, _ int64) {
		run.src.read.Add(done - reported)
		reported = done
	}}
	if file.content == nil {
		u.future, u.err = producer.SendFile(ctx, u.message, file.name, options)
	} else {
		u.future, u.err = producer.SendReader(ctx, u.message, file.content, file.size, options)
	}
	return u
}

// wait needs no context, because closing the producer gives every message its result.
func (u *pendingUpload) wait() client.Result {
	if u.err != nil {
		return client.Result{Err: u.err}
	}
	<-u.future.Done()
	result, _ := u.future.Result()
	return result
}

// checksumOf reads a file for --checksum, and leaves its content at the start.
func (run *produceRun) checksumOf(ctx context.Context, file uploadFile) (digest.Sum, error) {
	content := file.content
	if content == nil {
		opened, err := os.Open(file.name)
		if err != nil {
			return digest.Sum{}, err
		}
		defer func() { _ = opened.Close() }()
		content = opened
	}
	body := digest.NewBody()
	for left := file.size; left > 0; {
		n, err := io.CopyN(body, content, min(left, 1<<20))
		if err := cmp.Or(context.Cause(ctx), err); err != nil {
			return digest.Sum{}, fmt.Errorf("read for the checksum: %w", err)
		}
		left -= n
		run.src.read.Add(n)
	}
	_, err := content.Seek(0, io.SeekStart)
	return body.Sum(), err
}

func (run *produceRun) countUpload(u *pendingUpload, result *client.Result) {
	run.report.Recovered()
	if record := run.counts.Read.Add(1) - 1; record < run.load.KeepIDs {
		run.counts.IDs.Set(record, result)
	}
	if len(u.message.Key) == 0 {
		run.counts.Keyless.Add(1)
	}
	run.counts.Sent.Add(1)
	if result.Duplicate {
		run.counts.AddDuplicate(&u.message)
	}
	run.counts.Bytes.Add(uint64(u.size))
}
