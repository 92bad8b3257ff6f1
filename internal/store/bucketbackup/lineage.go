package bucketbackup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// A marker links a generation to a position in an earlier one. Both kinds of link say that the restore points up to that position
// are older than the generation's own.
const (
	// linkFrom names the parent, which is where the folder stood. Every generation has one such marker.
	linkFrom = "from"
	// linkReplaces names a branch that was left behind on purpose, by a restore of another state or by Options.TakeOver.
	linkReplaces = "replaces"
)

// noParent is the parent of a folder's first generation.
const noParent generationID = "0"

// position stands for the log of a generation up to a file.
type position struct {
	Generation generationID `json:"generation"`
	Number     uint64       `json:"number"`
}

func markerName(id generationID, link string, to position) string {
	return fmt.Sprintf("%s%s.%s.%s.%d", markerPrefix, id, link, to.Generation, to.Number)
}

// logSet is a set of log files. It has the highest number of each generation.
type logSet map[generationID]uint64

func (r logSet) has(f logFile) bool { return f.number <= r[f.generation] }

// lineage is what the markers of a backup say.
type lineage struct {
	// markers has the sorted names of each generation's markers.
	markers map[generationID][]string
	// parents lacks the generations of the first version, whose markers have no links.
	parents map[generationID]position
	links   map[generationID][]position
}

func readLineage(ctx context.Context, bucket Bucket) (lineage, error) {
	l := lineage{make(map[generationID][]string), make(map[generationID]position), make(map[generationID][]position)}
	names, err := listFiles(ctx, bucket, markerPrefix)
	for _, name := range slices.Sorted(slices.Values(names)) {
		l.addMarker(name)
	}
	return l, err
}

func (l lineage) addMarker(name string) {
	fields := strings.Split(strings.TrimPrefix(name, markerPrefix), ".")
	id := generationID(fields[0])
	if id.began() == 0 {
		return
	}
	l.markers[id] = append(l.markers[id], name)
	if len(fields) != 4 {
		return
	}
	number, err := strconv.ParseUint(fields[3], 10, 64)
	to := position{generationID(fields[2]), number}
	if err != nil || to.Generation >= id { // so links cannot form a cycle
		return
	}
	l.links[id] = append(l.links[id], to)
	if fields[1] == linkFrom {
		l.parents[id] = to
	}
}

// generations returns those that have a marker, ancestors first.
func (l lineage) generations() []generationID { return slices.Sorted(maps.Keys(l.markers)) }

// latest returns the last of generations, or "".
func (l lineage) latest() generationID { return slices.Max(append(l.generations(), "")) }

// originMarker returns the name of the file that has a generation's origin.
func (l lineage) originMarker(id generationID) string {
	if parent, ok := l.parents[id]; ok {
		return markerName(id, linkFrom, parent)
	}
	return markerPrefix + string(id)
}

// covered returns the log files up to the given positions, and all that those descend from or replace.
func (l lineage) covered(positions ...position) logSet {
	found := make(logSet)
	for todo := slices.Clone(positions); len(todo) > 0; todo = todo[1:] {
		number, visited := found[todo[0].Generation]
		found[todo[0].Generation] = max(number, todo[0].Number)
		if !visited {
			todo = append(todo, l.links[todo[0].Generation]...)
		}
	}
	return found
}

// ancestry returns a position, its generation's parent, and so on.
func (l lineage) ancestry(p position) (line []position) {
	for ok := true; ok; p, ok = l.parents[p.Generation] {
		line = append(line, p)
	}
	return line
}

// lineTo returns the log files that lead to a position.
func (l lineage) lineTo(p position) logSet {
	line := make(logSet)
	for _, ancestor := range l.ancestry(p) {
		line[ancestor.Generation] = ancestor.Number
	}
	return line
}

// span is a range of log files in one generation.
type span struct {
	generation  generationID
	first, last uint64
}

// spansOf returns the log files that a restore point needs, oldest first. The first span's generation has the snapshot.
func (l lineage) spansOf(point logFile) (spans []span) {
	for p := point.position(); p.Number >= point.snapshot && p.Generation != ""; p = l.parents[p.Generation] {
		spans = append(spans, span{p.Generation, max(point.snapshot, l.parents[p.Generation].Number+1), p.Number})
	}
	slices.Reverse(spans)
	return spans
}
