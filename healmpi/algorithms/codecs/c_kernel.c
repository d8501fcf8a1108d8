/* The functions of numpy_kernel.py in C. That file explains the formats and the constants.
 *
 * Both must give the same bits, so the compiler must not fuse or reorder float operations: see the
 * flags in setup.py. Each block is finished while it is in the first-level cache, by loops without
 * branches, which compilers vectorise.
 */

#define Py_LIMITED_API 0x030B0000
#include <Python.h>

#include <float.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#if defined(__FAST_MATH__) || (FLT_EVAL_METHOD != 0 && FLT_EVAL_METHOD != 16)
#error "each float operation must be rounded to float32"
#endif

/* The loader chooses the version that suits the processor. Tests build each version alone. */
#ifndef FOR_EACH_PROCESSOR
#if defined(__x86_64__) && defined(__GLIBC__) && !defined(__clang__) && __GNUC__ >= 6
#define FOR_EACH_PROCESSOR __attribute__((target_clones("avx512f", "avx2", "default")))
#else
#define FOR_EACH_PROCESSOR
#endif
#endif

/* Inlined code is compiled for its caller's processor, and for a constant number of bits. */
#define INLINE static inline __attribute__((always_inline))

#define BLOCK 256
#define SPARSE_ZEROS 16
#define FIXED_PEAK 32768
#define SMALLEST_PEAK 0x1p-80f
#define PEAK_LIMIT 0x1p126f
#define UPPER_HALF 0xFFFF0000u
#define SIGN 0x80000000u

/* Calls with fewer values keep the GIL: getting it back can take much longer than they do. */
#define LARGE_CALL 65536

/* A thread takes at least so many values, and a few threads exhaust the memory's bandwidth. */
#define THREAD_VALUES 262144
#define MOST_THREADS 4

/* ---- Numbers and lengths ---- */

INLINE uint32_t bits_of(float value) {
    uint32_t word;
    memcpy(&word, &value, sizeof word);
    return word;
}

INLINE float float_of(uint32_t word) {
    float value;
    memcpy(&value, &word, sizeof value);
    return value;
}

/* To the nearest bfloat16, and in a tie to the even one, as in torch. */
INLINE float rounded_to_half(float value) {
    uint32_t word = bits_of(value);
    uint32_t rounded = word + 0x7FFF + (word >> 16 & 1);
    bool is_nan = (int32_t)(word & ~SIGN) > 0x7F800000;
    return float_of(is_nan ? 0x7FC00000 : rounded & UPPER_HALF);
}

/* A value of a vector of bfloat16, or a rounded one of float32. */
INLINE float half_at(const void *vector, bool is_narrow, size_t i) {
    if (is_narrow)
        return float_of((uint32_t)((const uint16_t *)vector)[i] << 16);
    return rounded_to_half(((const float *)vector)[i]);
}

INLINE size_t block_count(size_t count) {
    return (count + BLOCK - 1) / BLOCK;
}

INLINE size_t scale_words(int bits, size_t count) {
    return bits >= 16 ? 0 : block_count(count);
}

INLINE size_t code_words(int bits, size_t count) {
    return bits >= 16 ? (count * bits + 31) / 32 : block_count(count) * 8 * bits;
}

/* The largest magnitude, or NaN if there is one. */
INLINE float peak_of(const float *values, size_t count) {
    int32_t peak = 0;
    for (size_t i = 0; i < count; i++) {
        int32_t magnitude = bits_of(values[i]) & ~SIGN;
        peak = magnitude > peak ? magnitude : peak;
    }
    return float_of(peak);
}

/* ---- The codes of one block. Each quantizer returns the word of scales. ---- */

INLINE uint32_t round_to_steps(int bits, const float *block, float peak, int32_t *codes) {
    /* Adding this rounds to a whole number, which is then in the lowest bits. */
    const float rounder = 0x1.8p23f;
    float largest_code = (1 << (bits - 1)) - 1;
    float factor = largest_code / peak;
    for (int i = 0; i < BLOCK; i++)
        codes[i] = bits_of(block[i] * factor + rounder) - bits_of(rounder);
    return bits_of(peak / largest_code);
}

typedef struct {
    float first, second;
} Means;

INLINE Means group_means(int32_t second_sum, int second_count, int32_t total, int length) {
    float first_sum = total - second_sum;
    float first = first_sum / (length > second_count ? length - second_count : 1);
    float second = (float)second_sum / second_count;
    return (Means){first, second};
}

INLINE uint32_t word_of_levels(Means means, float peak, bool is_sparse) {
    float unit = peak / FIXED_PEAK;
    float first = is_sparse ? 0 : means.first * unit;
    return bits_of(first) >> 16 | (bits_of(means.second * unit) & UPPER_HALF);
}

INLINE uint32_t split_magnitudes(const float *block, int length, float peak, int32_t *codes) {
    float factor = FIXED_PEAK / peak;
    int32_t fixed[BLOCK];
    int32_t total = 0;
    int zeros = length - BLOCK;
    for (int i = 0; i < BLOCK; i++) {
        fixed[i] = (int32_t)(block[i] * factor);
        total += abs(fixed[i]);
        zeros += fixed[i] == 0;
    }
    bool is_sparse = zeros >= SPARSE_ZEROS;
    int32_t threshold = FIXED_PEAK / 5 + (is_sparse ? 0 : (float)total / (2 * length));

    int32_t large_sum = 0;
    int large_count = 0;
    for (int i = 0; i < BLOCK; i++) {
        int32_t large_mask = -(abs(fixed[i]) > threshold);
        large_sum += abs(fixed[i]) & large_mask;
        large_count -= large_mask;
        codes[i] = (fixed[i] >> 31) * 2 - large_mask;
    }
    return word_of_levels(group_means(large_sum, large_count, total, length), peak, is_sparse);
}

/* The value of a code, which is given as a signed number. */
INLINE float decoded(int bits, uint32_t scales, int32_t code) {
    if (bits >= 4)
        return code * float_of(scales);
    uint32_t first = scales << 16;
    uint32_t second = scales & UPPER_HALF;
    uint32_t level = first ^ ((first ^ second) & -(code & 1));
    return float_of(level ^ (code & SIGN));
}

/* ---- One block. It always has BLOCK values, of which `length` are not padding. ---- */

/* Fill 8 * bits words, leave the error in the block, and return the word of scales. */
INLINE uint32_t pack_block(int bits, float *restrict block, int length, uint32_t *restrict words) {
    float peak = peak_of(block, BLOCK);
    if (!(peak < PEAK_LIMIT)) {
        memset(block, 0, BLOCK * sizeof *block);
        peak = 0;
    }
    if (bits == 32) {
        memcpy(words, block, BLOCK * sizeof *block);
        memset(block, 0, BLOCK * sizeof *block);
        return 0;
    }
    if (bits == 16) {
        typedef uint16_t __attribute__((may_alias)) Half;
        Half *halves = (Half *)words;
        for (int i = 0; i < BLOCK; i++) {
            uint32_t rounded = (bits_of(block[i]) + 0x8000) & UPPER_HALF;
            halves[i] = rounded >> 16;
            block[i] -= float_of(rounded);
        }
        return 0;
    }

    int width = 8 * bits;
    if (peak < SMALLEST_PEAK) {
        memset(words, 0, width * sizeof *words);
        return 0;
    }
    int32_t codes[BLOCK];
    uint32_t scales;
    if (bits >= 4)
        scales = round_to_steps(bits, block, peak, codes);
    else
        scales = split_magnitudes(block, length, peak, codes);

    for (int column = 0; column < width; column++) {
        uint32_t word = 0;
#pragma GCC unroll 32
        for (int row = 0; row < 32 / bits; row++) {
            int i = row * width + column;
            word |= (codes[i] & ((1u << bits) - 1)) << row * bits;
            block[i] -= decoded(bits, scales, codes[i]);
        }
        words[column] = word;
    }
    return scales;
}

/* `out` is `base` or apart from it, so the columns are independent. */
INLINE void add_block(int bits, uint32_t scales, const uint32_t *words, const float *base,
                      float *out) {
    int width = 8 * bits;
#pragma GCC unroll 32
    for (int row = 0; row < 32 / bits; row++) {
#pragma GCC ivdep
#pragma GCC unroll 1
        for (int column = 0; column < width; column++) {
            int i = row * width + column;
            int32_t code = (int32_t)(words[column] << (32 - bits - row * bits)) >> (32 - bits);
            out[i] = base[i] + decoded(bits, scales, code);
        }
    }
}

/* ---- Whole vectors ---- */

/* The arguments of a call, of which one thread does the values from `first` to `stop`. */
typedef struct Job {
    void (*work)(const struct Job *);
    size_t count, first, stop;
    int bits;
    float share;
    bool has_halves, is_narrow; /* `values`, and `base`, are bfloat16 */
    void *packed, *out;
    const void *values, *base, *offer;
} Job;

INLINE void pack_blocks(int bits, const Job *job) {
    uint32_t *packed = job->packed;
    float *error = job->out;
    const float *values = job->values, *base = job->base;
    float share = job->share;
    size_t count = job->count;
    uint32_t *words = packed + scale_words(bits, count) + code_words(bits, job->first);
    for (size_t start = job->first; start < job->stop; start += BLOCK, words += 8 * bits) {
        size_t length = Py_MIN(count - start, BLOCK);
        if (job->is_narrow)
            for (size_t i = start; i < start + length; i++)
                error[i] += (half_at(values, true, i) - half_at(base, true, i)) * share;
        else if (job->has_halves)
            for (size_t i = start; i < start + length; i++)
                error[i] += (half_at(values, true, i) - half_at(base, false, i)) * share;
        else if (values)
            for (size_t i = start; i < start + length; i++)
                error[i] += (values[i] - base[i]) * share;

        bool is_short = length < BLOCK;
        float padded[BLOCK];
        uint32_t padded_words[BLOCK];
        if (is_short) {
            memset(padded, 0, sizeof padded);
            memcpy(padded, error + start, length * sizeof *error);
        }
        float *block = is_short ? padded : error + start;
        uint32_t scales = pack_block(bits, block, length, is_short ? padded_words : words);
        if (is_short) {
            memcpy(error + start, padded, length * sizeof *error);
            memcpy(words, padded_words, code_words(bits, length) * sizeof *words);
        }
        if (bits < 16)
            packed[start / BLOCK] = scales;
    }
}

FOR_EACH_PROCESSOR
static void pack_vector(const Job *job) {
    switch (job->bits) {
    case 32: pack_blocks(32, job); break;
    case 16: pack_blocks(16, job); break;
    case 8: pack_blocks(8, job); break;
    case 4: pack_blocks(4, job); break;
    case 2: pack_blocks(2, job); break;
    }
}

INLINE void add_blocks(int bits, const Job *job) {
    const uint32_t *packed = job->packed;
    const float *base = job->base;
    float *out = job->out;
    size_t count = job->count;
    const uint32_t *words = packed + scale_words(bits, count) + code_words(bits, job->first);
    for (size_t start = job->first; start < job->stop; start += BLOCK, words += 8 * bits) {
        size_t length = Py_MIN(count - start, BLOCK);
        uint32_t scales = packed[start / BLOCK];
        if (length == BLOCK) {
            add_block(bits, scales, words, base + start, out + start);
        } else {
            float padded[BLOCK] = {0};
            memcpy(padded, base + start, length * sizeof *base);
            add_block(bits, scales, words, padded, padded);
            memcpy(out + start, padded, length * sizeof *out);
        }
    }
}

FOR_EACH_PROCESSOR
static void add_vector(const Job *job) {
    const float *floats = job->packed, *base = job->base;
    float *out = job->out;
    size_t stop = job->stop;
    switch (job->bits) {
    case 32:
        for (size_t i = job->first; i < stop; i++)
            out[i] = base[i] + floats[i];
        break;
    case 16:
        for (size_t i = job->first; i < stop; i++)
            out[i] = base[i] + half_at(floats, true, i);
        break;
    case 8: add_blocks(8, job); break;
    case 4: add_blocks(4, job); break;
    case 2: add_blocks(2, job); break;
    }
}

INLINE int is_bad_scale(uint32_t word, float limit) {
    uint32_t magnitude = word & ~SIGN;
    return (magnitude != 0) & ((magnitude < bits_of(FLT_MIN)) | (magnitude > bits_of(limit)));
}

FOR_EACH_PROCESSOR
static bool vector_is_sound(int bits, const void *packed, size_t count) {
    if (bits == 32)
        return peak_of(packed, count) <= FLT_MAX;

    const uint32_t *words = packed;
    const uint16_t *halves = packed;
    uint16_t is_bad = 0;
    if (bits == 16)
        for (size_t i = 0; i < 2 * code_words(bits, count); i++)
            is_bad |= (halves[i] & 0x7F80) == 0x7F80;
    else if (bits >= 4)
        for (size_t i = 0; i < block_count(count); i++)
            is_bad |= is_bad_scale(words[i], FLT_MAX / (1 << (bits - 1)));
    else
        for (size_t i = 0; i < 2 * block_count(count); i++)
            is_bad |= is_bad_scale((uint32_t)halves[i] << 16, FLT_MAX);
    return !is_bad;
}

FOR_EACH_PROCESSOR
static void rebase_vector(const Job *job) {
    const float *values = job->values, *base = job->base, *offer = job->offer;
    float *out = job->out;
    for (size_t i = job->first, stop = job->stop; i < stop; i++)
        out[i] = (values[i] - base[i]) + offer[i];
}

INLINE void rebase_from(bool is_narrow, const Job *job) {
    uint16_t *restrict halves = job->out;
    const void *base = job->base, *offer = job->offer;
    for (size_t i = job->first, stop = job->stop; i < stop; i++) {
        float change = half_at(halves, true, i) - half_at(base, is_narrow, i);
        halves[i] = bits_of(rounded_to_half(change + half_at(offer, false, i))) >> 16;
    }
}

FOR_EACH_PROCESSOR
static void rebase_half_vector(const Job *job) {
    job->is_narrow ? rebase_from(true, job) : rebase_from(false, job);
}

INLINE void widen_from(bool is_narrow, const Job *job) {
    const void *base = job->base;
    float *restrict out = job->out;
    for (size_t i = job->first, stop = job->stop; i < stop; i++)
        out[i] = half_at(base, is_narrow, i);
}

FOR_EACH_PROCESSOR
static void widen_vector(const Job *job) {
    job->is_narrow ? widen_from(true, job) : widen_from(false, job);
}

FOR_EACH_PROCESSOR
static double sum_squares(const uint16_t *halves, size_t count) {
    float sums[BLOCK] = {0};
    for (size_t start = 0; start < count; start += BLOCK)
        for (size_t i = 0, length = Py_MIN(count - start, BLOCK); i < length; i++) {
            float value = half_at(halves, true, start + i);
            sums[i] += value * value;
        }
    double total = 0;
    for (int i = 0; i < BLOCK; i++)
        total += sums[i];
    return total;
}

/* ---- Threads. They last for one call, so a fork finds none missing. ---- */

static size_t allowed_threads = 1; /* the GIL guards it */

static void *do_job(void *job) {
    ((Job *)job)->work(job);
    return NULL;
}

static void share_out(const Job *whole, size_t most_threads) {
    size_t count = Py_MAX(1, Py_MIN(most_threads, whole->count / THREAD_VALUES));
    size_t length = BLOCK * (block_count(whole->count) / count);
    Job jobs[MOST_THREADS];
    pthread_t threads[MOST_THREADS];
    size_t started = 0;
    for (size_t i = 0; i < count; i++) {
        bool is_last = i + 1 == count;
        jobs[i] = *whole;
        jobs[i].first = i * length;
        jobs[i].stop = is_last ? whole->count : (i + 1) * length;
        if (!is_last && pthread_create(&threads[started], NULL, do_job, &jobs[i]) == 0)
            started++;
        else
            do_job(&jobs[i]);
    }
    while (started)
        pthread_join(threads[--started], NULL);
}

/* ---- Arguments from Python ---- */

/* The buffers that a call has borrowed. After a failure, further borrowing does nothing. */
typedef struct {
    Py_buffer views[4];
    int view_count;
    size_t count; /* of values in each vector */
    bool has_failed;
} Call;

static void *refuse(Call *call, const char *reason) {
    PyErr_SetString(PyExc_ValueError, reason);
    call->has_failed = true;
    return NULL;
}

static Py_buffer *borrow(Call *call, PyObject *array, int flags) {
    Py_buffer *view = &call->views[call->view_count];
    if (call->has_failed || PyObject_GetBuffer(array, view, flags | PyBUF_C_CONTIGUOUS) < 0) {
        call->has_failed = true;
        return NULL;
    }
    call->view_count++;
    if (view->len && (uintptr_t)view->buf % (flags & PyBUF_FORMAT && view->itemsize == 2 ? 2 : 4))
        return refuse(call, "expected an array that is aligned to 4 bytes");
    return view;
}

/* The first vector of a call sets the count. types: 'f' for float32, 'H' for bfloat16's bits. */
static void *borrow_typed(Call *call, PyObject *array, int flags, const char *types) {
    Py_buffer *view = borrow(call, array, flags | PyBUF_FORMAT);
    if (!view)
        return NULL;
    const char *type = view->format + strspn(view->format, PY_LITTLE_ENDIAN ? "@=<" : "@=>");
    if (view->ndim != 1 || strlen(type) != 1 || !strchr(types, *type))
        return refuse(call, "expected a contiguous float32 vector, or one of bfloat16 where allowed");
    if (view->shape[0] != call->views[0].shape[0])
        return refuse(call, "the vectors differ in length");
    call->count = view->shape[0];
    return view->buf;
}

static float *borrow_vector(Call *call, PyObject *array, int flags) {
    return borrow_typed(call, array, flags, "f");
}

static bool last_is_narrow(const Call *call) {
    return !call->has_failed && call->views[call->view_count - 1].itemsize == 2;
}

static void *borrow_packed(Call *call, PyObject *array, int flags, int bits) {
    Py_buffer *view = borrow(call, array, flags);
    if (!view)
        return NULL;
    if (bits < 2 || 32 % bits != 0)
        return refuse(call, "expected 32, 16, 8, 4 or 2 bits");
    size_t words = scale_words(bits, call->count) + code_words(bits, call->count);
    if (call->count > SIZE_MAX / 64 || (size_t)view->len != 4 * words)
        return refuse(call, "the packed changes have the wrong length");
    return view->buf;
}

static PyThreadState *release_gil(const Call *call) {
    return call->count >= LARGE_CALL ? PyEval_SaveThread() : NULL;
}

static void acquire_gil(PyThreadState *thread) {
    if (thread)
        PyEval_RestoreThread(thread);
}

static PyObject *finish(Call *call, PyObject *result) {
    for (int i = 0; i < call->view_count; i++)
        PyBuffer_Release(&call->views[i]);
    return call->has_failed ? NULL : Py_NewRef(result);
}

static PyObject *run(Call *call, Job *job) {
    if (!call->has_failed) {
        size_t most_threads = allowed_threads;
        job->count = call->count;
        PyThreadState *thread = release_gil(call);
        share_out(job, most_threads);
        acquire_gil(thread);
    }
    return finish(call, Py_None);
}

static PyObject *allow_threads(PyObject *Py_UNUSED(module), PyObject *args) {
    int count;
    if (!PyArg_ParseTuple(args, "i", &count))
        return NULL;
    allowed_threads = Py_MAX(1, Py_MIN(count, MOST_THREADS));
    return Py_NewRef(Py_None);
}

static PyObject *pack(PyObject *Py_UNUSED(module), PyObject *args) {
    Job job = {.work = pack_vector};
    PyObject *packed, *error, *values, *base;
    if (!PyArg_ParseTuple(args, "iOOOOf", &job.bits, &packed, &error, &values, &base, &job.share))
        return NULL;

    Call call = {0};
    job.out = borrow_vector(&call, error, PyBUF_WRITABLE);
    if (values != Py_None) {
        job.values = borrow_typed(&call, values, 0, "fH");
        job.has_halves = last_is_narrow(&call);
        job.base = borrow_typed(&call, base, 0, job.has_halves ? "fH" : "f");
        job.is_narrow = last_is_narrow(&call);
    }
    job.packed = borrow_packed(&call, packed, PyBUF_WRITABLE, job.bits);
    return run(&call, &job);
}

static PyObject *add_unpacked(PyObject *Py_UNUSED(module), PyObject *args) {
    Job job = {.work = add_vector};
    PyObject *packed, *base, *out;
    if (!PyArg_ParseTuple(args, "iOOO", &job.bits, &packed, &base, &out))
        return NULL;

    Call call = {0};
    job.out = borrow_vector(&call, out, PyBUF_WRITABLE);
    job.base = borrow_vector(&call, base, 0);
    job.packed = borrow_packed(&call, packed, 0, job.bits);
    return run(&call, &job);
}

static PyObject *is_sound(PyObject *Py_UNUSED(module), PyObject *args) {
    int bits;
    PyObject *packed_array;
    Py_ssize_t count;
    if (!PyArg_ParseTuple(args, "iOn", &bits, &packed_array, &count))
        return NULL;

    Call call = {.count = count};
    const void *packed = borrow_packed(&call, packed_array, 0, bits);
    bool verdict = false;
    if (!call.has_failed) {
        /* With fewer bits only the scales are read. */
        PyThreadState *thread = bits >= 16 ? release_gil(&call) : NULL;
        verdict = vector_is_sound(bits, packed, call.count);
        acquire_gil(thread);
    }
    return finish(&call, verdict ? Py_True : Py_False);
}

static PyObject *rebased(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *values, *base, *offer, *out;
    if (!PyArg_ParseTuple(args, "OOOO", &values, &base, &offer, &out))
        return NULL;

    Call call = {0};
    Job job = {.work = rebase_vector};
    job.out = borrow_vector(&call, out, PyBUF_WRITABLE);
    job.values = borrow_vector(&call, values, 0);
    job.base = borrow_vector(&call, base, 0);
    job.offer = borrow_vector(&call, offer, 0);
    return run(&call, &job);
}

static PyObject *rebase_halves(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *halves, *base, *offer;
    if (!PyArg_ParseTuple(args, "OOO", &halves, &base, &offer))
        return NULL;

    Call call = {0};
    Job job = {.work = rebase_half_vector};
    job.out = borrow_typed(&call, halves, PyBUF_WRITABLE, "H");
    job.offer = borrow_vector(&call, offer, 0);
    job.base = borrow_typed(&call, base, 0, "fH");
    job.is_narrow = last_is_narrow(&call);
    return run(&call, &job);
}

static PyObject *widen(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *values, *out;
    if (!PyArg_ParseTuple(args, "OO", &values, &out))
        return NULL;

    Call call = {0};
    Job job = {.work = widen_vector};
    job.out = borrow_vector(&call, out, PyBUF_WRITABLE);
    job.base = borrow_typed(&call, values, 0, "fH");
    job.is_narrow = last_is_narrow(&call);
    return run(&call, &job);
}

static PyObject *squares_of_halves(PyObject *Py_UNUSED(module), PyObject *array) {
    Call call = {0};
    const uint16_t *halves = borrow_typed(&call, array, 0, "H");
    if (call.has_failed)
        return finish(&call, Py_None);
    PyThreadState *thread = release_gil(&call);
    double total = sum_squares(halves, call.count);
    acquire_gil(thread);
    PyBuffer_Release(&call.views[0]);
    return PyFloat_FromDouble(total);
}

static PyMethodDef functions[] = {
    {"pack", pack, METH_VARARGS, NULL},
    {"add_unpacked", add_unpacked, METH_VARARGS, NULL},
    {"is_sound", is_sound, METH_VARARGS, NULL},
    {"rebased", rebased, METH_VARARGS, NULL},
    {"rebase_halves", rebase_halves, METH_VARARGS, NULL},
    {"widen", widen, METH_VARARGS, NULL},
    {"allow_threads", allow_threads, METH_VARARGS, NULL},
    {"squares_of_halves", squares_of_halves, METH_O, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "healmpi.algorithms.codecs.c_kernel",
    .m_doc = "The functions of numpy_kernel.py in C.",
    .m_methods = functions,
};

PyMODINIT_FUNC PyInit_c_kernel(void) {
    return PyModuleDef_Init(&definition);
}
