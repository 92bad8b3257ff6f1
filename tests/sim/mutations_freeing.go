package sim

import (
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func freeingMutations() []Mutation {
	isSpentMarks := func(m *record.CancelMarks) bool { return strings.HasSuffix(m.Owner, record.SpentMarksOwner("")) }
	all := []Mutation{
		onPuts("freeing: every acknowledged dead letter counts as spent", func(m *record.CancelMarks) {
			if isSpentMarks(m) {
				m.Confirmed = m.Requested
			}
		}).detectedBy(ruleFreedEarly),
		onPuts("freeing: no dead letter is marked as spent", func(m *record.CancelMarks) {
			if isSpentMarks(m) {
				m.Confirmed = record.BlockSet{}
			}
		}).detectedBy(ruleNotFreed),
	}
	for i := range all {
		all[i].Workload = freeingWorkload
	}
	return all
}
