// Package compactor tests what the background functions cost for thousands of queues, on the model in functions/lambdasim.
package compactor
