package fileblob

import (
	"bytes"
	"io"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// TempDir is the folder for temporary files, relative to the store's folder. Open empties it.
const TempDir = tmpDir

// AsFile returns the file that holds an object of another store: its name relative to the store's folder, its size and
// its bytes. content must have info.Size bytes. The object gets a file of its own even if it came from a pack originally,
// so that it can be streamed. An Importer packs it again.
func AsFile(info blob.Info, content io.Reader) (name string, size int64, file io.Reader) {
	_, name = fileOf(info.Key)
	if isPlain(info.Key) {
		return name, info.Size, content
	}
	sum := blob.NewCRC32C()
	footer := &lazyReader{load: func() []byte {
		info.CRC32C = sum.Sum32()
		return encodeFooter(info)
	}}
	return name, info.Size + int64(len(info.Key)) + footerBytes, io.MultiReader(io.TeeReader(content, sum), footer)
}

// lazyReader computes its bytes at the first read.
type lazyReader struct {
	load   func() []byte
	loaded *bytes.Reader
}

func (r *lazyReader) Read(p []byte) (int, error) {
	if r.loaded == nil {
		r.loaded = bytes.NewReader(r.load())
	}
	return r.loaded.Read(p)
}
