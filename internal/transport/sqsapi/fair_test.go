package sqsapi_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

func TestQuietTenantDoesNotWaitForANoisyOne(t *testing.T) {
	for _, backlog := range []int{200, 2000} {
		simulate(t, func(f *fixture) {
			q := f.create("q")
			for range backlog / 10 {
				f.send(q, slices.Repeat([]string{"noisy/"}, 10)...)
			}
			f.send(q, "quiet/")
			var got []types.Message
			for range 5 {
				got = append(got, f.receive(q, 10)...)
			}
			f.wantContains(bodies(got), "quiet/")
			f.split("q", "quiet")
			// A receive starts at a random segment, so from here on five receives bound only the mean.
			const quiet = 40
			receives := 0
			for range quiet {
				f.send(q, "quiet/")
				for came := false; !came; came = strings.Contains(bodies(f.receive(q, 10)), "quiet/") {
					receives++
					if receives > 5*quiet {
						f.Fatalf("behind %d messages, %d quiet ones took over %d receives", backlog, quiet, 5*quiet)
					}
				}
			}
		})
	}
}
