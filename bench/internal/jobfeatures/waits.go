package jobfeatures

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/tests/support/doctable"
)

const (
	fewWaits, manyWaits = 1000, 10_000
	// settleTime lets the waits begin, and their requests merge.
	settleTime, idleTime = 3 * time.Second, 4 * time.Second
	timedAcks            = 30
	ackPause             = 15 * time.Millisecond
)

// waitCosts describes one run of concurrent waits.
type waitCosts struct {
	// statements counts those of an idle second. The others are in seconds.
	statements, ackWithout, ackWith, cpu float64
}

// Waits measures what concurrent waits cost the database, other jobs and their caller. The server must be on PostgreSQL.
func (b *Benchmark) Waits(ctx context.Context) (string, error) {
	rows := [][]string{{
		"Waits on PostgreSQL", "Queries a second, with 1,000 idle waits", "An ack ÷ one without waits", "CPU seconds of 1,000 waits",
		"10,000 waits ÷ 1,000",
	}}
	// The command line waits for one job in each process.
	for _, via := range []string{viaHTTP, viaGo, viaPython, viaTypeScript} {
		few, err := b.measureWaits(ctx, via, b.scaled(fewWaits))
		if err != nil {
			return "", err
		}
		row := []string{via, number(few.statements), number(few.ackWith / few.ackWithout), number(few.cpu), ""}
		if via != viaHTTP { // it has a connection for each wait
			many, err := b.measureWaits(ctx, via, b.scaled(manyWaits))
			if err != nil {
				return "", err
			}
			row[len(row)-1] = number(many.cpu / few.cpu)
		}
		rows = append(rows, row)
	}
	return doctable.Render(rows), nil
}

// measureWaits has a caller wait for n jobs, while nothing happens, while other jobs of the queue end, and until its own have ended.
func (b *Benchmark) measureWaits(ctx context.Context, via string, n int) (costs waitCosts, _ error) {
	acks := b.scaled(timedAcks)
	r, err := b.newQueue(ctx, 2*acks+n)
	if err != nil {
		return costs, err
	}
	worker := plainHTTP{&request{URL: r.URL, Queue: r.Queue}, http.DefaultClient}
	others, err := worker.claim(ctx, 2*acks)
	if err != nil {
		return costs, err
	}
	if costs.ackWithout, err = medianAck(ctx, worker, others[:acks]); err != nil {
		return costs, err
	}
	r.Op, r.IDs, r.Count = opWait, r.IDs[2*acks:], n
	ended := make(chan error, 1)
	var out reply
	go func() {
		var err error
		out, err = b.call(via, r, strconv.Itoa(smallBytes))
		ended <- err
	}()
	time.Sleep(time.Duration(float64(settleTime) * b.Scale))
	if costs.statements, err = b.idleStatements(ctx); err != nil {
		return costs, err
	}
	if costs.ackWith, err = medianAck(ctx, worker, others[acks:]); err != nil {
		return costs, err
	}
	if len(ended) > 0 {
		return costs, errors.Join(fmt.Errorf("the waits through %s have ended before their jobs", via), <-ended)
	}
	if err := b.finish(ctx, r.Queue, n); err != nil {
		return costs, err
	}
	err = <-ended
	costs.cpu = out.CPU
	return costs, err
}

// idleStatements returns the statements that the database runs in a second.
func (b *Benchmark) idleStatements(ctx context.Context) (float64, error) {
	before, err := b.server.Database(ctx)
	if err != nil {
		return 0, err
	}
	began := time.Now()
	time.Sleep(time.Duration(float64(idleTime) * b.Scale))
	after, err := b.server.Database(ctx)
	return float64(after.Statements-before.Statements) / time.Since(began).Seconds(), err
}

func medianAck(ctx context.Context, worker plainHTTP, receipts []string) (float64, error) {
	var seconds []float64
	result := text(smallBytes)
	for _, receipt := range receipts {
		time.Sleep(ackPause)
		began := time.Now()
		if err := worker.ack(ctx, receipt, result); err != nil {
			return 0, err
		}
		seconds = append(seconds, time.Since(began).Seconds())
	}
	return median(seconds), nil
}
