package sqsapi_test

import (
	"slices"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

func TestQuietTenantDoesNotWaitForANoisyOne(t *testing.T) {
	for _, backlog := range []int{200, 2000} {
		simulate(t, func(r *rig) {
			q := r.create("q")
			for range backlog / 10 {
				r.send(q, slices.Repeat([]string{"noisy/"}, 10)...)
			}
			r.send(q, "quiet/")
			var got []types.Message
			for range 5 {
				got = append(got, r.receive(q, 10)...)
			}
			r.has(bodies(got), "quiet/")
			r.split("q", "quiet")
			r.send(q, "quiet/after the split")
			for range 5 {
				got = append(got, r.receive(q, 10)...)
			}
			r.has(bodies(got), "quiet/after the split")
		})
	}
}
