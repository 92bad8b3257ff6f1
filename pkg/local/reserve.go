package local

import (
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/spillway-mq/spillway/internal/lib/siunit"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// validateDiskReserve refuses a reserve with which no send could ever succeed. A volume that cannot be measured has no reserve.
func validateDiskReserve(dir string, reserve int64) error {
	dir = absolute(dir)
	total, _, err := diskspace.Measure(dir)
	for errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) { // a new folder will be on its parent's volume
		dir = filepath.Dir(dir)
		total, _, err = diskspace.Measure(dir)
	}
	if err == nil && total > 0 && reserve >= total {
		return queue.Invalid("disk-reserve", total-1, "%s is not smaller than the data folder's volume (%s), so every send would be refused",
			siunit.Bytes(reserve), siunit.Bytes(total))
	}
	return nil
}
