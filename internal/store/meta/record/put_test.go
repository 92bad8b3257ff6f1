package record_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestOnce(t *testing.T) {
	for name, tc := range map[string]struct {
		op   meta.Op
		want bool
	}{
		"append":                   {record.Append{}, true},
		"append of a producer":     {record.Append{Producer: &record.Sequence{ID: "p", Number: 1}}, false},
		"new delayed entry":        {meta.Put{Record: &record.Delayed{}, If: meta.Absent()}, true},
		"changed delayed entry":    {meta.Put{Record: &record.Delayed{}, If: meta.At(1)}, false},
		"intent of a merge":        {meta.Put{Record: &record.Garbage{Pending: true}, If: meta.Absent()}, true},
		"intent, taken off":        {meta.Put{Record: &record.Garbage{}, If: meta.At(1)}, false},
		"intent to make a topic":   {meta.Put{Record: &record.Removal{Pending: true}, If: meta.Absent()}, true},
		"record that is kept":      {meta.Put{Record: &record.Topic{}, If: meta.Absent()}, false},
		"deletion of what is used": {meta.Delete{}, false},
	} {
		if got := record.NoResend(tc.op); got != tc.want {
			t.Errorf("%s: %v, want %v", name, got, tc.want)
		}
	}
}
