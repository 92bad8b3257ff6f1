package meta_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestNoResend(t *testing.T) {
	for name, tc := range map[string]struct {
		op   meta.Op
		want bool
	}{
		"append":                 {record.Append{}, true},
		"append with a producer": {record.Append{Producer: &record.Sequence{ID: "p", Number: 1}}, false},
		"new delayed entry":      {meta.Put{Record: &record.Delayed{}, If: meta.Absent()}, true},
		"changed delayed entry":  {meta.Put{Record: &record.Delayed{}, If: meta.At(1)}, false},
		"new pending garbage":    {meta.Put{Record: &record.Garbage{Pending: true}, If: meta.Absent()}, true},
		"changed garbage":        {meta.Put{Record: &record.Garbage{}, If: meta.At(1)}, false},
		"new pending removal":    {meta.Put{Record: &record.Removal{Pending: true}, If: meta.Absent()}, true},
		"new topic":              {meta.Put{Record: &record.Topic{}, If: meta.Absent()}, false},
		"delete":                 {meta.Delete{}, false},
	} {
		if got := meta.NoResend(tc.op); got != tc.want {
			t.Errorf("%s: NoResend = %v, want %v", name, got, tc.want)
		}
	}
}
