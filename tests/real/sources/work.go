// Goroutines, channels, timers, maps, and much garbage.
package main

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"time"
)

func main() {
	for round := 1; round <= 12; round++ {
		sums := make(chan int)
		for worker := 0; worker < 4; worker++ {
			go func(base int) {
				seen := map[string][]byte{}
				sum := 0
				for n := 0; n < 120000; n++ {
					key := strconv.Itoa(n + base)
					digest := sha256.Sum256([]byte(key))
					seen[key] = digest[:]
				}
				for _, digest := range seen {
					sum += int(digest[0])
				}
				sums <- sum
			}(round*1000000 + worker)
		}
		<-time.After(20 * time.Millisecond)
		fmt.Println(round, <-sums+<-sums+<-sums+<-sums)
	}
}
