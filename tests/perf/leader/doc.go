// Package leader tests that the time, price and punctuality of the Lambda stack's leader do not depend on the number of quiet
// queues, on the model in functions/lambdasim. With -v, the tests print their figures.
package leader
