package transfers

import (
	"strings"
	"testing"
	"time"
)

func TestSpeedTableDividesWithinEachRound(t *testing.T) {
	trip := func(client string, up, down time.Duration) roundTrip {
		return roundTrip{client: client, up: run{duration: up * time.Second}, down: run{duration: down * time.Second, peakMemory: 70e6}, serverRead: 1}
	}
	table := speedTable(&Options{SpeedBytes: 1 << 30, ConnectionRate: 20e6}, [][]roundTrip{
		{trip("go", 2, 3), trip("boto3", 4, 3)},
		{trip("go", 6, 3), trip("boto3", 3, 3)},
		{trip("go", 9, 3), trip("boto3", 10, 6)},
	})
	if want := "| Go | 6.00 | 0.90 (0.50–2.00) | 3.00 | 1.00 (0.50–1.00) | 70 | 3 |\n"; !strings.Contains(table, want) {
		t.Errorf("the table lacks the row %q:\n%s", want, table)
	}
}
