/* Sends messages between two ranks like `healmpi bench latency bandwidth`, but in C. Used by
 * jobs/benchmarks/beside_c.py.
 *
 *     mpicc -O2 jobs/benchmarks/pingpong.c -o pingpong
 *     mpirun -n 2 ./pingpong 8:0 1024:0 1024:64
 *
 * Prints a line with the size in bytes and a median for each argument:
 * SIZE:0  half of a round trip, in microseconds
 * SIZE:N  a burst of N messages, followed by a short answer, in MB/s */
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { MEASURED_BYTES = 200000000, LEAST = 50, MOST = 2000 };

static int ascending(const void *one, const void *other) {
    double difference = *(const double *)one - *(const double *)other;
    return (difference > 0) - (difference < 0);
}

/* Some libraries' MPI_Wtime counts from 1970. A double then cannot represent nanoseconds. */
static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + 1e-9 * time.tv_nsec;
}

static void there_and_back(char *out, char *in, int size, int rank) {
    if (rank == 0) MPI_Send(out, size, MPI_BYTE, 1, 0, MPI_COMM_WORLD);
    MPI_Recv(in, size, MPI_BYTE, 1 - rank, 0, MPI_COMM_WORLD, MPI_STATUS_IGNORE);
    if (rank == 1) MPI_Send(out, size, MPI_BYTE, 0, 0, MPI_COMM_WORLD);
}

static void burst(char *out, char *in, int size, int messages, int rank, MPI_Request *requests) {
    char answer = 0;
    for (int one = 0; one < messages; one++) {
        size_t place = (size_t)one * size;
        if (rank == 0) MPI_Isend(out + place, size, MPI_BYTE, 1, 0, MPI_COMM_WORLD, requests + one);
        else MPI_Irecv(in + place, size, MPI_BYTE, 0, 0, MPI_COMM_WORLD, requests + one);
    }
    MPI_Waitall(messages, requests, MPI_STATUSES_IGNORE);
    if (rank == 0) MPI_Recv(&answer, 1, MPI_BYTE, 1, 0, MPI_COMM_WORLD, MPI_STATUS_IGNORE);
    else MPI_Send(&answer, 1, MPI_BYTE, 0, 0, MPI_COMM_WORLD);
}

static void measure(int size, int messages, int rank) {
    int each = messages ? messages : 1;
    size_t bytes = (size_t)size * each;
    long fitting = MEASURED_BYTES / (long)bytes;
    int steps = fitting < LEAST ? LEAST : fitting > MOST ? MOST : (int)fitting;
    char *out = malloc(bytes), *in = malloc(bytes);
    double *seconds = malloc(steps * sizeof(double));
    MPI_Request *requests = malloc(each * sizeof(MPI_Request));
    if (!out || !in || !seconds || !requests) MPI_Abort(MPI_COMM_WORLD, 1);
    memset(out, 1, bytes);
    memset(in, 2, bytes);
    for (int step = -steps / 10; step < steps; step++) { /* negative steps are a warm-up */
        double begun = now();
        if (messages) burst(out, in, size, messages, rank, requests);
        else there_and_back(out, in, size, rank);
        if (step >= 0) seconds[step] = now() - begun;
    }
    qsort(seconds, steps, sizeof(double), ascending);
    double median = seconds[steps / 2];
    if (rank == 0) printf("%d %.3f\n", size, messages ? bytes / median / 1e6 : 1e6 * median / 2);
    free(out), free(in), free(seconds), free(requests);
}

int main(int count, char **given) {
    int rank, ranks;
    MPI_Init(&count, &given);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);
    for (int one = 1; one < count; one++) {
        int size, messages;
        if (ranks != 2 || sscanf(given[one], "%d:%d", &size, &messages) != 2 || size < 1 || messages < 0) {
            fprintf(stderr, "pingpong: %s is not allowed: expected SIZE:MESSAGES, on 2 ranks\n", given[one]);
            MPI_Abort(MPI_COMM_WORLD, 2);
        }
        measure(size, messages, rank);
    }
    return MPI_Finalize();
}
