package diskspace

import (
	"io/fs"
	"os"
)

// Allocated returns the space that the files below dir take. It skips files that vanish or cannot be read.
func Allocated(dir string) (bytes int64) {
	_ = fs.WalkDir(os.DirFS(dir), ".", func(_ string, entry fs.DirEntry, _ error) error {
		if entry == nil {
			return nil
		}
		if info, err := entry.Info(); err == nil {
			bytes += allocatedBytes(info)
		}
		return nil
	})
	return bytes
}
