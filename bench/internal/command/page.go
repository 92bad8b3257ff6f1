package command

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/machine"
	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/tests/support/doctable"
)

// recordMachine records the machine's description before the first run. It rejects a commit other than that of the existing
// runs, because they would not form one series.
func (o *options) recordMachine() error {
	path := filepath.Join(o.out, machineFile)
	known, err := readMachine(path)
	if errors.Is(err, fs.ErrNotExist) {
		m, err := machine.Describe(o.out, o.commit, time.Now())
		if err != nil {
			return err
		}
		return writeMachine(path, m)
	} else if err != nil {
		return err
	}
	if known.Commit != o.commit {
		return fmt.Errorf("%s has runs of commit %s, and this is %s: move or remove that folder to begin a new series", o.out, known.Commit, o.commit)
	}
	return nil
}

func readMachine(path string) (m machine.Machine, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return m, err
	}
	err = json.Unmarshal(text, &m)
	return m, err
}

func writeMachine(path string, m machine.Machine) error {
	text, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(text, '\n'), 0o600)
}

// page writes the tables in the documents, either from the runs, whose medians it stores next to the documents, or from
// the stored medians.
func (o *options) page() error {
	if !o.kept {
		if err := o.saveMedians(); err != nil {
			return err
		}
	}
	rows, err := result.LoadRows(filepath.Join(o.docs, o.series.medians))
	if err != nil {
		return err
	}
	m, err := readMachine(filepath.Join(o.docs, o.series.machine))
	if err != nil {
		return err
	}
	for _, part := range o.series.sections(m, rows) {
		if err := replaceSection(filepath.Join(o.docs, part.page), part.name, part.text); err != nil {
			return err
		}
	}
	return nil
}

// replaceSection replaces the generated section of a page that has the given name.
func replaceSection(path, name, section string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	changed, err := doctable.Replace(string(text), name, section)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(changed), 0o600) // #nosec G703 -- below the folder that --docs names
}

// saveMedians writes the medians of the runs and the machine's description next to the documents.
func (o *options) saveMedians() error {
	runs, err := result.Load(filepath.Join(o.out, runsFile))
	if err != nil {
		return err
	}
	peers, err := choosePeers(o.series.peers)
	if err != nil {
		return err
	}
	rows := result.Medians(runs, peers[0].Name, o.scale)
	if len(rows) == 0 {
		return fmt.Errorf("%s has no runs of scale %g", o.out, o.scale)
	}
	if o.series.compare != nil {
		o.series.compare(runs, rows)
	}
	m, err := readMachine(filepath.Join(o.out, machineFile))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(o.docs, filepath.Dir(o.series.medians)), 0o750); err != nil {
		return err
	}
	if err := result.SaveRows(filepath.Join(o.docs, o.series.medians), rows); err != nil {
		return err
	}
	return writeMachine(filepath.Join(o.docs, o.series.machine), m)
}
