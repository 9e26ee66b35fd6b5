"""eventfd, epoll, signalfd, timerfd and pidfd."""
