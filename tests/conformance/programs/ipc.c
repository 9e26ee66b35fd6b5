/* System V objects that a process and its children use. */
#include "conformance.h"
#include <sys/ipc.h>
#include <sys/sem.h>
#include <sys/shm.h>
#include <sys/msg.h>

#define WORKERS 3

static int set_of_one(key_t key, int value) {
    int id = semget(key, 1, IPC_CREAT | 0600);
    CHECK(id >= 0 && semctl(id, 0, SETVAL, value) == 0);
    return id;
}
static int change(int id, int by, int flags) {
    struct sembuf operation = {0, by, flags};
    return semop(id, &operation, 1);
}
static void *shared(size_t size) {
    int id = shmget(IPC_PRIVATE, size, 0600);
    void *memory = shmat(id, NULL, 0);
    CHECK(memory != (void *)-1 && shmctl(id, IPC_RMID, NULL) == 0);
    return memory;
}

ROW(lock, "", "children exclude each other by a semaphore with SEM_UNDO, and count in shared memory") {
    struct { volatile long count, stop, own[WORKERS]; } *all = shared(sizeof *all);
    int id = set_of_one(IPC_PRIVATE, 1);
    pid_t children[WORKERS];
    for (int number = 0; number < WORKERS; number++)
        if ((children[number] = fork()) == 0) {
            while (!all->stop) {
                CHECK(change(id, -1, SEM_UNDO) == 0);
                long seen = all->count;
                for (volatile int i = 0; i < 20000; i++) {}
                all->count = seen + 1;
                CHECK(change(id, 1, SEM_UNDO) == 0);
                all->own[number]++;
            }
            _exit(0);
        }
    while (step("")) {
        long before = all->count;
        for (int i = 0; i < 20000 && all->count < before + 100; i++) usleep(1000);
        CHECK(all->count >= before + 100);
    }
    all->stop = 1;
    long sum = 0;
    for (int number = 0; number < WORKERS; number++) {
        int status;
        CHECK(waitpid(children[number], &status, 0) > 0 && status == 0);
        sum += all->own[number];
    }
    if (sum != all->count) FAIL("%ld counted, %ld done", all->count, sum);
    CHECK(semctl(id, 0, GETVAL) == 1 && semctl(id, 0, IPC_RMID) == 0);
}

ROW(queue, "", "a child answers its parent by message queues") {
    struct { long type; int number; } message;
    int id = msgget(IPC_PRIVATE, 0600);
    pid_t child = fork();
    if (child == 0) {
        while (msgrcv(id, &message, sizeof message.number, 1, 0) > 0 && message.number) {
            message.type = 2, message.number *= 2;
            CHECK(msgsnd(id, &message, sizeof message.number, 0) == 0);
        }
        _exit(0);
    }
    for (int number = 1;; number++) {
        message.type = 1, message.number = step("") ? number : 0;
        CHECK(msgsnd(id, &message, sizeof message.number, 0) == 0);
        if (!message.number) break;
        CHECK(msgrcv(id, &message, sizeof message.number, 2, 0) > 0 && message.number == 2 * number);
    }
    CHECK(waitpid(child, NULL, 0) == child && msgctl(id, IPC_RMID, NULL) == 0);
}

ROW(with_parent, "forks", "a child shares a System V semaphore with its parent at home") {
    int id = set_of_one(IPC_PRIVATE, 0);
    pid_t child = fork();
    if (child == 0) {
        say("ready %d", getpid());
        while (step("")) CHECK(change(id, 1, 0) == 0);
        _exit(0);
    }
    CHECK(waitpid(child, NULL, 0) == child && semctl(id, 0, GETVAL) > 0);
    CHECK(semctl(id, 0, IPC_RMID) == 0);
}
