// Package hooks has the functions that tools/mutate puts around the mutated expressions and statements.
// Each behaves like the original code, unless the environment selects its mutant. So one build serves all mutants.
// A run can also record the mutants that would have made a difference, which tells the tool what tests to run for each.
package hooks

import (
	"cmp"
	"os"
	"path/filepath"
	"sync"
)

const (
	// ActiveVariable is the environment variable with the ID of the mutant that takes effect.
	ActiveVariable = "MUTANT"
	// ReachedVariable is the one with a folder, which gets an empty file for each mutant that would have made a difference.
	ReachedVariable = "MUTANTS_REACHED"
)

var active, reachedFolder = os.Getenv(ActiveVariable), os.Getenv(ReachedVariable)

//checks:state the mutated code has nowhere to keep it
var (
	mu      sync.Mutex // guards reached
	reached = make(map[string]bool)
)

// Active reports whether a mutant takes effect. Call it only where that would make a difference.
func Active(id string) bool {
	if reachedFolder != "" {
		mu.Lock()
		defer mu.Unlock()
		if !reached[id] {
			reached[id] = os.WriteFile(filepath.Join(reachedFolder, id), nil, 0o600) == nil
		}
	}
	return id == active
}

// Replace returns original, or mutated if the mutant is active.
func Replace[T comparable](id string, original, mutated T) T {
	if original != mutated && Active(id) {
		return mutated
	}
	return original
}

// Compare is cmp.Compare, but the mutant returns tie for equal values.
func Compare[T cmp.Ordered](id string, a, b T, tie int) int {
	if a == b && Active(id) {
		return tie
	}
	return cmp.Compare(a, b)
}

// Min is min, or max in the mutant.
func Min[T cmp.Ordered](id string, a, b T) T { return Replace(id, min(a, b), max(a, b)) }

// Max is max, or min in the mutant.
func Max[T cmp.Ordered](id string, a, b T) T { return Replace(id, max(a, b), min(a, b)) }

type number interface {
	~int | ~int8 | ~int16 | ~int32 | ~int64 | ~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64 | ~float32 | ~float64
}

// Add returns a + step, or a in the mutant.
func Add[T number](id string, a T, step int) T { return Replace(id, a+T(step), a) }
