package fileblob

import (
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
)

// maxVec is the kernel's IOV_MAX.
const maxVec = 1024

func writeVec(f *os.File, bufs [][]byte, off int64) error {
	// Copy bufs, because the loop modifies the slice.
	bufs = append([][]byte(nil), bufs...)
	for len(bufs) > 0 {
		var n int
		err := osfile.WithDescriptor(f, func(fd int) (err error) {
			n, err = unix.Pwritev(fd, bufs[:min(len(bufs), maxVec)], off)
			return err
		})
		if err != nil {
			return err
		}
		if n == 0 && len(bufs[0]) > 0 {
			return io.ErrShortWrite
		}
		off += int64(n)
		for len(bufs) > 0 && n >= len(bufs[0]) {
			n -= len(bufs[0])
			bufs = bufs[1:]
		}
		if n > 0 {
			bufs[0] = bufs[0][n:]
		}
	}
	return nil
}
