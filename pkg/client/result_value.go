package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
)

// ResultFile is a handler's return value that makes the content of a file its result. See Returning.
type ResultFile struct {
	// Path names a regular file, which must still exist when the handler has returned.
	Path string
	// Headers may be nil.
	Headers map[string]string
	// Remove removes the file when it has been read, or is no longer needed.
	Remove bool
}

// Returning makes a Handler of a function that returns its result, for a Consumer, a LambdaHandler or a WebhookHandler. The result is:
//
//   - none for a nil interface or pointer, unless the function has called Received.SetResult (a nil slice or map is a value);
//   - the bytes of a string or a []byte;
//   - the content of a ResultFile, or of a regular *os.File from its beginning, which is then closed;
//   - the rest of a reader that has a method Len, such as a *bytes.Buffer;
//   - a JobResult as it is;
//   - any other value as JSON, with the content type application/json.
//
// In a job queue, a value that is none of these makes the job a dead letter without a retry. Examples are a channel, an error, a struct without
// exported fields at any depth, and a reader of unknown length.
// Elsewhere it is ignored, as is every value if the subscription has no result topic.
func Returning[T any](handler func(context.Context, *Received) (T, error)) Handler {
	return func(ctx context.Context, m *Received) error {
		returned, err := handler(ctx, m)
		value := resultValue(returned)
		defer discardResultValue(value)
		if err != nil || value == nil || m.Cancelled() || m.features.has(featuresKnown) && !m.features.has(featureResults) {
			return err
		}
		return m.setResultValue(ctx, value)
	}
}

// resultValue removes the pointers that make no difference to a result.
func resultValue(value any) any {
	if v := reflect.ValueOf(value); v.Kind() == reflect.Pointer && v.IsNil() {
		return nil
	}
	switch v := value.(type) {
	case *JobResult:
		return *v
	case *ResultFile:
		return *v
	}
	return value
}

// discardResultValue frees what a handler has handed over with its return value.
func discardResultValue(value any) {
	switch v := value.(type) {
	case io.ReadCloser:
		_ = v.Close()
	case ResultFile:
		if v.Remove {
			_ = os.Remove(v.Path)
		}
	}
}

type sizedReader interface {
	io.Reader
	Len() int
}

func (m *Received) setResultValue(ctx context.Context, value any) error {
	switch v := value.(type) {
	case string:
		m.SetResult([]byte(v), nil)
	case []byte:
		m.SetResult(bytes.Clone(v), nil) // the ack follows later, and the handler may reuse its buffer
	case JobResult:
		m.setResult(&v)
	case ResultFile:
		return m.SetResultFile(ctx, v.Path, v.Headers)
	case *os.File:
		info, err := v.Stat()
		if err != nil {
			return &ResultError{err}
		}
		if !info.Mode().IsRegular() {
			return m.refuseResult(value, errors.New("it is not a regular file"))
		}
		return m.SetResultReader(ctx, io.NewSectionReader(v, 0, info.Size()), info.Size(), nil)
	case sizedReader:
		return m.SetResultReader(ctx, v, int64(v.Len()), nil)
	case io.Reader: // like an error, it would be encoded as {}
		return m.refuseResult(value, errors.New("its length is unknown; use Received.SetResultReader"))
	case error:
		return m.refuseResult(value, errors.New("an error belongs in the second return value"))
	default:
		body, err := encodeValue(value)
		if err != nil {
			return m.refuseResult(value, err)
		}
		m.SetResult(body, jsonHeaders())
	}
	return nil
}

// refuseResult returns the outcome of a handler whose return value cannot be a result. A retry would repeat the work, with the same end.
func (m *Received) refuseResult(value any, reason error) error {
	if m.features.has(featuresKnown) && !m.InJobQueue() {
		return nil
	}
	return DeadLetter(fmt.Errorf("the handler returned a %T, which cannot be a result: %w", value, reason))
}
