package local

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/primary"
)

// stopsName is the file that lists the incarnations that have stopped gracefully. An entry is added after the last write of its
// incarnation, so a folder or a copy that has the entry has all those writes. That keeps readers' positions valid after more
// restarts than a head remembers. A missing entry only makes such a reader go back, so the file is not synced or backed up.
const stopsName = "stops"

// readStops returns the primaries of which the folder has every write.
func (s *stores) readStops() primary.Set {
	text, err := os.ReadFile(filepath.Join(s.paths.dir, stopsName))
	if !errors.Is(err, fs.ErrNotExist) {
		s.warnOfStops(err)
	}
	stopped := make(primary.Set)
	for entry := range strings.FieldsSeq(string(text)) {
		if n, err := strconv.ParseInt(entry, 10, 64); err == nil && n != 0 {
			stopped[primary.Incarnation(n).Identify(nil)] = true
		}
	}
	return stopped
}

// recordStop must be called only after the stores were closed.
func (s *stores) recordStop() {
	f, err := os.OpenFile(filepath.Join(s.paths.dir, stopsName), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err == nil {
		_, err = fmt.Fprintf(f, "\n%d", s.incarnation) // the newline comes first, in case the previous entry is incomplete
		err = errors.Join(err, f.Close())
	}
	s.warnOfStops(err)
}

func (s *stores) warnOfStops(err error) {
	if err != nil && s.logger != nil {
		s.logger.Warn("cannot use the list of graceful stops; a reader with a position from many restarts ago may read messages again", "error", err)
	}
}
