package consume_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// BenchmarkClaimAndAckCached claims and acknowledges 100 messages of 1 KB that the same process has just stored.
func BenchmarkClaimAndAckCached(b *testing.B) {
	for _, perRef := range []int{1, 10, 100} {
		b.Run(fmt.Sprint(perRef, " messages a ref"), func(b *testing.B) {
			stores := teststore.New(b, teststore.Options{})
			s := testsys.New(stores, system.Deps{Meta: stores.Records, Blob: stores.Objects, Profile: system.Embedded()})
			s.CreateTopic("a", topics.Config{})
			s.Subscribe("a", "sub", topics.SubscriptionConfig{})
			batch := slices.Repeat([]produce.Message{{Body: make([]byte, 1024)}}, perRef)
			b.ReportAllocs()
			for b.Loop() {
				b.StopTimer()
				for range 100 / perRef {
					s.Send("a", batch...)
				}
				b.StartTimer()
				s.Ack("a", "sub", testsys.Receipts(s.Claim("a", "sub", 100))...)
			}
		})
	}
}
