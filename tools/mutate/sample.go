package main

import (
	"fmt"
	"go/build"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

// target is code to mutate.
type target struct {
	folder string
	// files is a regular expression for the names of its files; empty means all.
	files string
	// callers are the folders whose tests count besides its own.
	callers []string
}

// deliveryCode is the code in which a fault loses, repeats or reorders messages.
var deliveryCode = []target{
	{"internal/core/segment", `^(append|conditional|producers|roll\.|transact)`, []string{"internal/core/produce"}},
	{"internal/core/produce", `^(append|dedup|group|idempotency|prepare)`, []string{"tests/system/engine"}},
	// This package has no tests of its own.
	{"internal/core/cursors", `^(chains|distribution|drained|leaves|records|scan|split|unfinished)`, []string{"internal/core/consume", "tests/system/engine"}},
	{"internal/core/consume", `^(ack|claim_(ancestors|dropped|plan|record|write)|deadletter|revert)`, []string{"tests/system/engine"}},
	{"internal/store/cursorgroup", ``, []string{"internal/features/trigger"}},
	{"internal/features/delay", `^(chunk|coalesce|promote)`, []string{"tests/system/engine"}},
	{"internal/features/trigger", `^(forwarder|fanout_(commit|cursor_groups|pending))`, []string{"tests/system/engine"}},
	{"internal/background/compact", `^retention(_(bodies|drop|pages|payloads|shared))?\.`, []string{"tests/system/engine"}},
	{"internal/background/compact", `^(gc|holders|sweep_orphans)`, []string{"tests/system/engine"}},
	{"internal/store/bucketbackup", `^(journal|prune|refs|replay|restore|shipper|snapshot|tracker|upload)`, []string{"pkg/local"}},
}

func (t target) mutants() (all []mutant, err error) {
	files, err := regexp.Compile(t.files)
	if err != nil {
		return nil, err
	}
	pkg, err := build.ImportDir(t.folder, 0)
	if err != nil {
		return nil, err
	}
	packages := t.callers
	if len(pkg.TestGoFiles)+len(pkg.XTestGoFiles) > 0 {
		packages = append([]string{t.folder}, packages...)
	}
	if len(packages) == 0 {
		return nil, fmt.Errorf("%s has no tests: name its callers", t.folder)
	}
	for _, name := range pkg.GoFiles {
		if !files.MatchString(name) {
			continue
		}
		name = path.Join(t.folder, name)
		source, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		found, err := findMutants(name, string(source))
		if err != nil {
			return nil, err
		}
		for _, m := range found {
			m.packages = packages
			all = append(all, m)
		}
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s has nothing to mutate in files that match %q", t.folder, t.files)
	}
	return all, nil
}

// drawSample draws up to size mutants, in equal shares from the targets. It ranks them by a hash instead of shuffling, so that
// an edit changes the sample only where the code has changed.
func drawSample(targets []target, size int, seed uint64) (sample []mutant, err error) {
	for i, t := range targets {
		candidates, err := t.mutants()
		if err != nil {
			return nil, err
		}
		slices.SortFunc(candidates, func(a, b mutant) int { return strings.Compare(hash(seed, a.id), hash(seed, b.id)) })
		for _, m := range candidates {
			if len(sample) < size*(i+1)/len(targets) && !slices.ContainsFunc(sample, m.overlaps) {
				sample = append(sample, m)
			}
		}
	}
	return sample, nil
}
