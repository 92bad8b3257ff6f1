// Package growth tests that nothing becomes slow, expensive or rejected at scale: with many messages in flight, failed,
// delayed or queued behind one key, and with many producers, consumers, subscriptions, segments or large requests.
//
// `make bench NAME=growth` runs every scenario at several sizes, up to the documented limit, on the embedded stores, and prints a
// table. Without SPILLWAY_GROWTH=full the test runs small sizes on the memory stores, and checks counts but no times.
//
// TestCostIsProportional_Slow checks that ten times the size of a bulk operation costs at most fifteen times as much.
//
// The client and the network are not included, and rates are not comparable between machines.
package growth
