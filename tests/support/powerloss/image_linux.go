package powerloss

import (
	"cmp"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"

	"github.com/spillway-mq/spillway/tests/support/seed"
)

// Cut is a moment at which the power may fail.
type Cut struct {
	// Progress is the value of the workload's counter.
	Progress int64

	name   string
	inodes []inode
}

// change identifies an unsynced directory entry, sector or file size.
type change struct {
	inode  int
	entry  string
	offset int64
	size   bool
}

// Verify calls check with several images of each cut, and ends the test at the first failure. check may change the image.
func (s *Simulator) Verify(cuts []Cut, check func(dir string, progress int64)) (images int) {
	dir, rng := filepath.Join(s.t.TempDir(), "image"), seed.Rand(s.t)
	for _, c := range cuts {
		changes := c.changes()
		for _, lost := range subsets(changes, rng) {
			_, err := c.writeImage(dir, lost)
			s.must(err)
			func() {
				defer func() {
					if s.t.Failed() {
						s.t.Fatalf("the power failed %s, at progress %d, and %d of %d changes were lost", c.name, c.Progress, len(lost), len(changes))
					}
				}()
				check(dir, c.Progress)
			}()
			s.must(os.RemoveAll(dir))
			images++
		}
	}
	return images
}

// subsets returns all subsets of a few changes. Of more, it returns none, all, a random half and the other half.
func subsets(changes []change, rng *rand.Rand) []map[change]bool {
	const maxExhaustive = 3
	groups := len(changes)
	if groups > maxExhaustive {
		groups = 2
		rng.Shuffle(len(changes), func(i, j int) { changes[i], changes[j] = changes[j], changes[i] })
	}
	sets := make([]map[change]bool, 1<<groups)
	for mask := range sets {
		sets[mask] = map[change]bool{}
		for i, c := range changes {
			if mask&(1<<(i%groups)) != 0 {
				sets[mask][c] = true
			}
		}
	}
	return sets
}

// changes returns the unsynced changes of the inodes that an image can contain.
func (c Cut) changes() (changes []change) {
	linked := map[int]bool{0: true}
	for _, n := range c.inodes {
		for _, entries := range []map[string]int{n.durable.entries, n.latest.entries} {
			for _, index := range entries {
				linked[index] = true
			}
		}
	}
	for _, index := range slices.Sorted(maps.Keys(linked)) {
		n := c.inodes[index]
		if n.durable.size != n.latest.size {
			changes = append(changes, change{inode: index, size: true})
		}
		for _, at := range allKeys(n.durable.sectors, n.latest.sectors) {
			if n.durable.sectors[at] != n.latest.sectors[at] {
				changes = append(changes, change{inode: index, offset: at})
			}
		}
		for _, name := range allKeys(n.durable.entries, n.latest.entries) {
			if n.durable.entries[name] != n.latest.entries[name] {
				changes = append(changes, change{inode: index, entry: name})
			}
		}
	}
	return changes
}

func allKeys[K cmp.Ordered, V any](a, b map[K]V) []K {
	keys := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(keys)
	return slices.Compact(keys)
}

// writeImage writes the tree without the lost changes, and returns the paths of its inodes.
func (c Cut) writeImage(dir string, lost map[change]bool) (map[int]string, error) {
	m := image{c.inodes, lost, map[int]string{}}
	return m.paths, m.write(dir, 0)
}

type image struct {
	inodes []inode
	lost   map[change]bool
	paths  map[int]string
}

func (m image) stateOf(c change) state {
	if m.lost[c] {
		return m.inodes[c.inode].durable
	}
	return m.inodes[c.inode].latest
}

func (m image) write(path string, index int) error {
	n := m.inodes[index]
	if first, ok := m.paths[index]; ok && !n.isDir {
		return os.Link(first, path)
	}
	m.paths[index] = path
	if !n.isDir {
		return m.writeFile(path, index)
	}
	err := os.MkdirAll(path, 0o700)
	for _, name := range allKeys(n.durable.entries, n.latest.entries) {
		if child, ok := m.stateOf(change{inode: index, entry: name}).entries[name]; ok && err == nil {
			err = m.write(filepath.Join(path, name), child)
		}
	}
	return err
}

func (m image) writeFile(path string, index int) error {
	var data []byte
	if offsets := allKeys(m.inodes[index].durable.sectors, m.inodes[index].latest.sectors); len(offsets) > 0 {
		data = make([]byte, offsets[len(offsets)-1]+sectorBytes)
		for _, at := range offsets {
			copy(data[at:], m.stateOf(change{inode: index, offset: at}).sectors[at])
		}
	}
	return errors.Join(os.WriteFile(path, data, 0o600), os.Truncate(path, m.stateOf(change{inode: index, size: true}).size))
}
