package parallel_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
)

func TestMapRunsEveryCallAndReturnsTheErrorWithTheLowestIndex(t *testing.T) {
	errEarly, errLate := errors.New("fails first"), errors.New("fails last")
	lastBegun := make(chan struct{})
	got, err := parallel.Map([]int{1, 2, 3, 4}, func(n int) (int, error) {
		switch n {
		case 2:
			<-lastBegun
			return 20, errLate
		case 3:
			return 30, errEarly
		case 4:
			close(lastBegun)
		}
		return 10 * n, nil
	})
	if !errors.Is(err, errLate) || !slices.Equal(got, []int{10, 20, 30, 40}) {
		t.Errorf("got %v, %v; want all results and the error of the second call", got, err)
	}
}

func TestTryWithoutCalls(t *testing.T) {
	if err := parallel.Try(0, func(int) error { return errors.New("called") }); err != nil {
		t.Error(err)
	}
}
