/* An extension of SQLite that reads one block of keys without the interpreter's lock.
 *
 *     raft_engine_block(start, end, bytes_max, rows_max)
 *
 * returns the first block of the keys from `start` up to `end` (NULL: no end) as `blocks.py`
 * encodes it, then its last key, and the length of that key and the number of rows as u32. It
 * returns NULL if a row is not as it was written or out of order; the same reader in Python,
 * `tables.read_rows`, then reads the same rows and says what is wrong.
 *
 * It calls SQLite only through the table that the calling library passes, so it never uses a second
 * copy of the library. `extension.py` loads it. Source: sqlite.org/loadext.html.
 */
#include <Python.h>

#include <sqlite3ext.h>
#include <zlib.h>
SQLITE_EXTENSION_INIT1

#define ROW_BYTES 16 /* as in blocks.py */
#define HEAD_BYTES 9 /* the length, an array of two, the tag, an array of up to 65,535 */
#define EXTRA_BYTES 32 /* more than the headers of a row and the two numbers at the end */
#define SHORT_BYTES 512 /* the CRC of a longer string is left to zlib */
#define ALTERED (-1)
#define ROWS "SELECT key, value, revision, crc FROM items WHERE key >= ?1"

typedef unsigned char byte;

typedef struct {
    byte *data;
    size_t size, capacity, counted_bytes, key_at, key_bytes;
    int rows;
} Block;

static byte *put_big_endian(byte *at, byte kind, sqlite3_uint64 number, int bytes) {
    *at++ = kind;
    while (bytes--) *at++ = (byte)(number >> 8 * bytes);
    return at;
}

static byte *put_u32(byte *at, size_t number) {
    for (int shift = 0; shift < 32; shift += 8) *at++ = (byte)(number >> shift);
    return at;
}

static byte *put_number(byte *at, sqlite3_uint64 number) {
    if (number < 0x80) return put_big_endian(at, (byte)number, 0, 0);
    if (number <= 0xff) return put_big_endian(at, 0xcc, number, 1);
    if (number <= 0xffff) return put_big_endian(at, 0xcd, number, 2);
    return number <= 0xffffffff ? put_big_endian(at, 0xce, number, 4) : put_big_endian(at, 0xcf, number, 8);
}

static byte *put_bytes(byte *at, const byte *data, size_t size) {
    if (size <= 0xff) at = put_big_endian(at, 0xc4, size, 1);
    else at = size <= 0xffff ? put_big_endian(at, 0xc5, size, 2) : put_big_endian(at, 0xc6, size, 4);
    if (size) memcpy(at, data, size);
    return at + size;
}

/* Orders two keys as SQLite does. */
static int compare(const byte *one, size_t one_bytes, const byte *other, size_t other_bytes) {
    size_t shared = one_bytes < other_bytes ? one_bytes : other_bytes;
    int order = shared ? memcmp(one, other, shared) : 0;
    return order ? order : (one_bytes > other_bytes) - (one_bytes < other_bytes);
}

/* What a byte adds to a CRC if 0 to 7 bytes follow it. Filled when the library is loaded. */
static uint32_t crc_tables[8][256];

__attribute__((constructor)) static void fill_crc_tables(void) {
    for (int following = 0; following < 8; following++)
        for (int first = 0; first < 256; first++)
            crc_tables[following][first] = ~crc32(0xffffffff, (byte[8]){first}, 1 + following);
}

/* Returns the same as zlib's `crc32`, which takes most of a short string byte by byte. This takes
 * eight bytes at a time ("slicing-by-8"). */
static uint32_t continue_crc(uint32_t crc, const byte *data, size_t size) {
    if (size > SHORT_BYTES) return crc32(crc, data, size);
    for (crc = ~crc; size >= 8; data += 8, size -= 8)
        crc = crc_tables[7][data[0] ^ (byte)crc] ^ crc_tables[6][data[1] ^ (byte)(crc >> 8)] ^
              crc_tables[5][data[2] ^ (byte)(crc >> 16)] ^ crc_tables[4][data[3] ^ (byte)(crc >> 24)] ^
              crc_tables[3][data[4]] ^ crc_tables[2][data[5]] ^ crc_tables[1][data[6]] ^ crc_tables[0][data[7]];
    while (size--) crc = crc_tables[0][*data++ ^ (byte)crc] ^ (crc >> 8);
    return ~crc;
}

/* Verifies and appends the current row. Returns SQLITE_OK, SQLITE_NOMEM or ALTERED. */
static int add_row(Block *block, sqlite3_stmt *rows, sqlite3_value *start) {
    static const int types[] = {SQLITE_BLOB, SQLITE_BLOB, SQLITE_INTEGER, SQLITE_INTEGER};
    /* Each sqlite3_column call locks the connection. The calling statement holds that lock already,
     * which protects these values. */
    sqlite3_value *fields[4];
    for (int column = 0; column < 4; column++) {
        fields[column] = sqlite3_column_value(rows, column);
        if (sqlite3_value_type(fields[column]) != types[column]) return ALTERED;
    }
    const byte *key = sqlite3_value_blob(fields[0]), *value = sqlite3_value_blob(fields[1]);
    size_t key_bytes = sqlite3_value_bytes(fields[0]), value_bytes = sqlite3_value_bytes(fields[1]);
    sqlite3_int64 revision = sqlite3_value_int64(fields[2]);
    if ((key_bytes && !key) || (value_bytes && !value)) return SQLITE_NOMEM;

    uint32_t crc = continue_crc(continue_crc((uint32_t)revision, key, key_bytes), value, value_bytes);
    if (revision < 0 || (sqlite3_int64)crc != sqlite3_value_int64(fields[3])) return ALTERED;
    if (block->rows ? compare(key, key_bytes, block->data + block->key_at, block->key_bytes) <= 0
                    : compare(key, key_bytes, sqlite3_value_blob(start), sqlite3_value_bytes(start)) < 0)
        return ALTERED;

    size_t needed = block->size + 2 * key_bytes + value_bytes + EXTRA_BYTES; /* the key may be the last */
    if (needed > block->capacity) {
        byte *larger = sqlite3_realloc64(block->data, 2 * needed);
        if (!larger) return SQLITE_NOMEM;
        block->data = larger;
        block->capacity = 2 * needed;
    }
    byte *at = put_bytes(put_big_endian(block->data + block->size, 0x93, 0, 0), key, key_bytes);
    block->key_at = at - key_bytes - block->data;
    block->key_bytes = key_bytes;
    block->size = put_number(put_bytes(at, value, value_bytes), revision) - block->data;
    block->counted_bytes += ROW_BYTES + key_bytes + value_bytes;
    block->rows++;
    return SQLITE_OK;
}

/* Adds what stands before and after the rows, and returns the block to SQL. */
static void finish(Block *block, sqlite3_context *context) {
    byte *end = block->data + block->size;
    int is_short = block->rows < 16;
    byte *begin = is_short ? block->data + 2 : block->data;
    byte *at = put_big_endian(put_u32(begin, end - begin - 4), 0x92, 1, 1);
    if (is_short) *at = 0x90 | block->rows;
    else put_big_endian(at, 0xdc, block->rows, 2);
    memcpy(end, block->data + block->key_at, block->key_bytes);
    end = put_u32(put_u32(end + block->key_bytes, block->key_bytes), block->rows);
    sqlite3_result_blob64(context, begin, end - begin, SQLITE_TRANSIENT);
}

static void read_block(sqlite3_context *context, int count, sqlite3_value **arguments) {
    int has_end = sqlite3_value_type(arguments[1]) != SQLITE_NULL;
    size_t bytes_max = sqlite3_value_int(arguments[2]);
    int rows_max = sqlite3_value_int(arguments[3]) & 0xffff;
    const char *query = has_end ? ROWS " AND key < ?2 ORDER BY key" : ROWS " ORDER BY key";
    Block block = {.size = HEAD_BYTES};
    sqlite3_stmt *rows;

    int code = sqlite3_prepare_v2(sqlite3_context_db_handle(context), query, -1, &rows, NULL);
    if (code == SQLITE_OK) code = sqlite3_bind_value(rows, 1, arguments[0]);
    if (code == SQLITE_OK && has_end) code = sqlite3_bind_value(rows, 2, arguments[1]);
    while (code == SQLITE_OK && block.counted_bytes < bytes_max && block.rows < rows_max) {
        code = sqlite3_step(rows);
        if (code == SQLITE_ROW) code = add_row(&block, rows, arguments[0]);
    }
    if (code == ALTERED) sqlite3_result_null(context);
    else if (code != SQLITE_OK && code != SQLITE_DONE) sqlite3_result_error_code(context, code);
    else if (block.rows) finish(&block, context);
    else sqlite3_result_zeroblob(context, 0);
    sqlite3_finalize(rows);
    sqlite3_free(block.data);
}

Py_EXPORTED_SYMBOL int sqlite3_blocks_init(sqlite3 *connection, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    return sqlite3_create_function(connection, "raft_engine_block", 4, SQLITE_UTF8 | SQLITE_DIRECTONLY, NULL, read_block, NULL, NULL);
}

/* An empty module, so that the file is built, packaged and found like any other. */
static struct PyModuleDef module = {PyModuleDef_HEAD_INIT, .m_name = "_blocks"};

PyMODINIT_FUNC PyInit__blocks(void) { return PyModuleDef_Init(&module); }
