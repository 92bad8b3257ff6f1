// Package lambdacpu describes the CPU of a Lambda function: how much it gets for its memory, and how much each kind of
// work is assumed to take.
//
// The assumptions are only for the model of Lambda and for "spillway cost".
package lambdacpu

import "time"

// mibPerVCPU is the memory for which Lambda provides one vCPU.
const mibPerVCPU = 1769

// Share returns the vCPUs of a function with the given memory.
func Share(memoryMiB int) float64 { return float64(memoryMiB) / mibPerVCPU }

// A fan-out dispatcher moves to the function with more memory when it uses the fraction Saturated of its Share. It returns when it
// would use less than LowLoad.
const (
	Saturated = 0.7
	LowLoad   = 0.4
)

// The assumed time of one vCPU for each kind of work. At 512 MiB, an invocation and a megabyte take the 3 ms and 15 ms
// that "spillway cost" assumes.
const (
	Invocation = 870 * time.Microsecond
	// StoreRequest covers the SDK's encoding and signature, and TLS.
	StoreRequest = 300 * time.Microsecond
	megabyte     = 4350 * time.Microsecond
)

// Transfer returns the time to send or receive n bytes of a request, a response or an object.
func Transfer(n int) time.Duration { return megabyte * time.Duration(n) / 1e6 }

// Signature is the time to sign an SNS message, which all of its envelopes share. Like Copy, it is twice what BenchmarkFanOut
// in internal/transport/target measures on a Xeon, to allow for slower processors. Both can use all vCPUs.
const Signature = 1700 * time.Microsecond

// Copy returns the time to render and encode a message of n bytes for one destination.
func Copy(n int, envelope bool) time.Duration {
	if envelope {
		return 30*time.Microsecond + 6*time.Duration(n)
	}
	return 8*time.Microsecond + 2*time.Duration(n)
}
