package signedurl

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// LoadOrCreateKey reads the key file at path. If there is none, it durably creates one from random, readable only by
// the owner. Processes that start concurrently all get the same key. It returns Corrupt if the file has the wrong length.
func LoadOrCreateKey(path string, random io.Reader) ([KeyBytes]byte, error) {
	key, err := loadKey(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return key, err
	}
	if err = createKey(path, random); err != nil && !errors.Is(err, fs.ErrExist) {
		return key, keyError(path, queue.KindUnavailable, "", err)
	}
	return loadKey(path)
}

func keyError(path string, kind queue.Kind, message string, err error) error {
	return &queue.Error{Op: "load signing key", Subject: path, Kind: kind, Message: message, Err: err}
}

func loadKey(path string) (key [KeyBytes]byte, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return key, keyError(path, queue.KindUnavailable, "", err)
	}
	if len(b) != KeyBytes {
		return key, keyError(path, queue.KindCorrupt, fmt.Sprintf("has %d bytes, not %d", len(b), KeyBytes), nil)
	}
	copy(key[:], b)
	return key, nil
}

// createKey writes a temporary file and links it to path, so a crash leaves either a complete key or none, and an
// existing key is never replaced.
func createKey(path string, random io.Reader) error {
	var key [KeyBytes]byte
	if _, err := io.ReadFull(random, key[:]); err != nil {
		return err
	}
	// CreateTemp makes it readable by the owner only.
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*.tmp")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) //nolint:errcheck // a leftover is a key that nobody uses
	_, err = f.Write(key[:])
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := osfile.Link(f.Name(), path); err != nil {
		return err
	}
	return osfile.Sync(filepath.Dir(path))
}
