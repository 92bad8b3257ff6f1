package backup

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

var errDisk = errors.New("the disk has failed")

// fullDisk accepts a number of bytes, and then fails.
type fullDisk struct{ capacity int64 }

func (d *fullDisk) Write(b []byte) (int, error) {
	n := min(int64(len(b)), d.capacity)
	d.capacity -= n
	if n < int64(len(b)) {
		return int(n), errDisk
	}
	return len(b), nil
}

// writeOne writes a backup of one file.
func writeOne(t *testing.T, to io.Writer, size int, content io.Reader) (*Summary, error) {
	at := time.Unix(1_800_000_000, 0)
	w, err := NewWriter(t.Context(), to, at)
	if err == nil {
		err = w.Add("meta.db", int64(size), at, content)
	}
	if err != nil {
		return nil, err
	}
	return w.Close()
}

// TestWriterReportsFullDisk uses sizes at which the buffer is flushed in Add, at each write of Close, and only at the end.
func TestWriterReportsFullDisk(t *testing.T) {
	sizes := []int{5, 2 * bufferBytes}
	for blocks := 3; blocks <= 7; blocks++ {
		sizes = append(sizes, bufferBytes-blocks*blockBytes)
	}
	for _, size := range sizes {
		content := strings.Repeat("x", size)
		whole, err := writeOne(t, io.Discard, size, strings.NewReader(content))
		if err != nil || whole.Files != 1 {
			t.Fatalf("a file of %d bytes: %+v, %v", size, whole, err)
		}
		for _, capacity := range []int64{0, whole.Bytes / 2, whole.Bytes - 1} {
			if _, err := writeOne(t, &fullDisk{capacity}, size, strings.NewReader(content)); !errors.Is(err, errDisk) {
				t.Errorf("disk capacity %d of %d bytes: %v", capacity, whole.Bytes, err)
			}
		}
		if _, err := writeOne(t, &fullDisk{whole.Bytes}, size, strings.NewReader(content)); err != nil {
			t.Errorf("disk capacity for all %d bytes: %v", whole.Bytes, err)
		}
	}
}

func TestWriterReportsUnreadableFile(t *testing.T) {
	if _, err := writeOne(t, io.Discard, 5, io.MultiReader(strings.NewReader("he"), iotest.ErrReader(errDisk))); !errors.Is(err, errDisk) {
		t.Errorf("a read error: %v", err)
	}
	if _, err := writeOne(t, io.Discard, 5, strings.NewReader("he")); err == nil || !strings.Contains(err.Error(), "only 2 of its 5 bytes") {
		t.Errorf("a short file: %v", err)
	}
}

// TestReadReportsReadError: a failing disk or pipe is neither a success nor a damaged backup, which a user might delete.
func TestReadReportsReadError(t *testing.T) {
	file := sample(t)
	for readable := 0; readable <= len(file); readable += 8 {
		in := io.MultiReader(strings.NewReader(file[:readable]), iotest.ErrReader(errDisk))
		if _, err := Read(t.Context(), in, nil); !errors.Is(err, errDisk) {
			t.Fatalf("a read error after %d of %d bytes: %v", readable, len(file), err)
		}
	}
}

func TestReadReportsErrorOfFileFunc(t *testing.T) {
	_, err := Read(t.Context(), strings.NewReader(sample(t)), func(string, int64, time.Time, io.Reader) error { return errDisk })
	if !errors.Is(err, errDisk) {
		t.Errorf("got %v", err)
	}
}
