package tempbody

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestReserveRemovesOnlyTheBodiesOfDeadOwners(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	t.Setenv("TMP", dir)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	reserve := func(n *Namer) *Reservation {
		r, err := n.Reserve()
		must(err)
		return r
	}
	var first Namer
	live, dead, deadFolder, starting, moved := reserve(&first), reserve(&first), reserve(&first), reserve(&first), reserve(&first)
	foreign := filepath.Join(dir, prefix+"without-lock")
	must(os.Mkdir(deadFolder.Path, 0o700))
	for _, path := range []string{live.Path, dead.Path, filepath.Join(deadFolder.Path, "body"), foreign} {
		must(os.WriteFile(path, nil, 0o600))
	}
	for _, r := range []*Reservation{dead, deadFolder, starting, moved} {
		must(r.lock.Close()) // as the system does for a killed process
	}
	for _, r := range []*Reservation{live, moved} {
		must(os.Chtimes(r.lock.Name(), time.Time{}, time.Now().Add(-2*lockingTime)))
	}

	must(reserve(new(Namer)).Remove())

	got, err := filepath.Glob(filepath.Join(dir, "*"))
	must(err)
	want := slices.Sorted(slices.Values([]string{live.Path, live.lock.Name(), starting.lock.Name(), foreign}))
	if !slices.Equal(got, want) {
		t.Errorf("got the files %v, want %v", got, want)
	}
	must(live.Remove())
}
