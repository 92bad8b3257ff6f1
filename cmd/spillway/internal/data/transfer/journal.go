package transfer

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Journal keeps in a file how far an import is.
type Journal struct {
	// Import tells the import from others: its input and topic.
	Import string `json:"import"`
	// Producer is the producer's ID on the server.
	Producer string `json:"producer"`
	// Beginning stands for the records that are done, if the import stopped at one that may be corrected.
	Beginning string `json:"beginning,omitempty"`
	// Began is when the first run began; the start of this run for the journal of an earlier version.
	Began time.Time `json:"began"`
	load.Progress
	// Continued: an earlier run has written the journal, and may have sent more than it says.
	Continued bool `json:"-"`

	path string
	// saved is when an earlier run last wrote the journal.
	saved time.Time
}

// OpenJournal continues that of the same import, if there is one. In doubt, it was interrupted so long ago that the server does
// not know any more whether it has the step that was under way. beginning gives what Journal.Beginning is of the present input.
func OpenJournal(path, what string, beginning func(records uint64) (string, error)) (j *Journal, doubt bool, err error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		j = &Journal{Import: what, Producer: "import-" + queue.NewIDs(nil).ID(), Began: time.Now(), path: path}
		return j, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	j = &Journal{Began: time.Now(), Continued: true, path: path}
	if err := json.Unmarshal(text, j); err != nil {
		return nil, false, fmt.Errorf("%s is damaged; --restart imports everything again: %w", path, err)
	}
	if j.Import != what && j.Beginning != "" {
		now, err := beginning(j.Read)
		if err != nil {
			return nil, false, err
		}
		if now == j.Beginning {
			j.Import = what
		}
	}
	if j.Import != what {
		return nil, false, &queue.Error{
			Op: "import", Kind: queue.KindExists,
			Message: fmt.Sprintf("%s is of another import, or the input has changed since; --restart imports everything: %s, now %s", path, j.Import, what),
		}
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, false, err
	}
	j.saved = info.ModTime()
	const margin = time.Minute
	return j, time.Since(info.ModTime()) > queue.ProducerWindow-margin, nil
}

// Save notes how far the import is.
func (j *Journal) Save(p load.Progress) error {
	j.Progress, j.Beginning = p, ""
	return j.write()
}

// Stop notes what the records that are done are known by, so that those behind them may be corrected.
func (j *Journal) Stop(beginning string) error {
	j.Beginning = beginning
	return j.write()
}

func (j *Journal) write() error {
	if err := writeState(j.path, j); err != nil {
		return fmt.Errorf("note how far the import is (--state names another place): %w", err)
	}
	return nil
}

// Remove ends it.
func (j *Journal) Remove() error {
	if err := os.Remove(j.path); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
