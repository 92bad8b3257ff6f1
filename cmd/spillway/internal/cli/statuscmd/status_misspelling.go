package statuscmd

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const (
	// liveFor is how long a consumer counts as running after it was seen. On AWS, that time can be five minutes behind.
	liveFor = 6 * time.Minute
	// maxTypos is the largest edit distance between similar names. Swapping two letters counts as two edits.
	maxTypos = 2
)

// misspellingHint names a sibling with a similar name and a running consumer, if the problem is that sub has none. A
// consumer that runs with --create and a misspelled name leaves that state.
func misspellingHint(p *wire.Problem, sub *client.Subscription, all []*client.Subscription) string {
	if p.Code != wire.ProblemNoConsumer || p.HoldsDeadLetters {
		return ""
	}
	for _, other := range all {
		if other != sub && hasLiveConsumer(other.Status) && similar(sub.Name, other.Name) {
			return fmt.Sprintf("Subscription %s has a similar name and an active consumer. Check whether that consumer should use %s.",
				other.Name, sub.Name)
		}
	}
	return ""
}

func hasLiveConsumer(st *wire.SubscriptionStatus) bool {
	if st == nil || slices.ContainsFunc(st.Problems, func(p wire.Problem) bool { return p.Code == wire.ProblemNoConsumer }) {
		return false
	}
	seen := st.LastClaimAt
	for _, c := range st.Consumers {
		seen = max(seen, c.LastSeenAt)
	}
	return time.Since(seen.Millis().Time()) < liveFor
}

// similar reports whether one name may be a misspelling of the other. Short names must share more than half of their letters.
func similar(a, b string) bool {
	edits := editDistance(strings.ToLower(a), strings.ToLower(b))
	return edits <= maxTypos && 2*edits < max(len(a), len(b))
}

// editDistance returns the Levenshtein distance.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			if a[i] != b[j] {
				diagonal++
			}
			diagonal, row[j+1] = row[j+1], min(diagonal, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
