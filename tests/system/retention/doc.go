// Package retention simulates long periods on topics with a short retention, and checks how much stays in the stores.
// It also tests raising the retention of a topic that has messages.
//
// SPILLWAY_YEAR=1 simulates a year with seven days' retention on the memory and embedded stores, and five days on the
// DynamoDB driver, and prints the stored bytes. By default the test simulates a few days with one day's retention on
// the memory stores.
package retention
