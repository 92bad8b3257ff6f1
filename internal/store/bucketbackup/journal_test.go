package bucketbackup

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"
)

func wantPending(t *testing.T, dir, want string) {
	t.Helper()
	if _, pending := (&journal{dir: dir}).load(); fmt.Sprint(pending.records, pending.created) != want {
		t.Errorf("loaded %v and %v, want %s", pending.records, pending.created, want)
	}
}

func TestJournalEndsAtItsFirstDamagedBlock(t *testing.T) {
	last := encodeBlock(appendEntry(nil, pendingObject, "late"))
	for name, rest := range map[string]string{
		"torn header":    string(last[:blockHeaderBytes-1]),
		"torn entries":   string(last[:len(last)-1]),
		"wrong length":   "\xff\xff\xff\x7f" + string(last[4:]),
		"wrong checksum": strings.Replace(string(last), "late", "lame", 1) + string(last),
		"unknown entry":  string(encodeBlock(appendEntry(nil, 0xff, ""))) + string(last),
	} {
		t.Run(name, func(t *testing.T) {
			j := journal{dir: t.TempDir()}
			must(0, j.rewrite(appendRecord(nil, "set", []byte{1})))
			j.add(appendRecord(nil, "deleted", nil), nil)
			j.add(appendEntry(nil, pendingObject, "object"), nil)
			must(0, os.WriteFile(j.path(), append(must(os.ReadFile(j.path())), rest...), 0o600))
			wantPending(t, j.dir, "map[deleted:[] set:[1]] map[object:true]")
		})
	}
}

func TestJournalHasNoGapAfterAFailedAppend(t *testing.T) {
	j := journal{dir: t.TempDir()}
	must(0, j.rewrite(appendEntry(nil, pendingObject, "first")))
	must(0, os.Rename(j.path(), j.path()+".moved"))
	j.add(appendEntry(nil, pendingObject, "failed"), nil)
	must(0, os.Rename(j.path()+".moved", j.path()))
	j.add(appendEntry(nil, pendingObject, "later"), nil)
	wantPending(t, j.dir, "map[] map[first:true]")
}

func TestGrownJournalIsReplacedByItsIndex(t *testing.T) {
	j, x := journal{dir: t.TempDir()}, newIndex()
	must(0, j.rewrite(x.encode()))
	x.schedule.parts = 7
	for range 3 {
		j.add(make([]byte, minJournalGrowth*2/5), x)
	}
	if got, want := must(os.ReadFile(j.path())), encodeBlock(x.encode()); !bytes.Equal(got, want) {
		t.Errorf("the journal has %d bytes, want the %d of the index", len(got), len(want))
	}
}
