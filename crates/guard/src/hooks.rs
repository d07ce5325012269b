//! The code that runs in PostgreSQL. It puts SIGINT and SIGTERM off during a commit, because only they end its wait.
//!
//! It replaces their handlers, since a signal mask would not cover the threads that an extension has started.
//! An error leaves these functions by `longjmp`, so they own nothing to drop.

#![allow(unsafe_code, unsafe_op_in_unsafe_fn, reason = "nearly every line uses a symbol of the server")]

use core::ffi::{CStr, c_char, c_void};
use core::ptr::{null, null_mut};
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};

type Pointer = *mut c_void;
/// Room for a `struct sigaction`, which is only saved and put back.
type SignalAction = [u64; 32];
type UtilityHook = unsafe extern "C" fn(Pointer, Pointer, bool, u32, Pointer, Pointer, Pointer, Pointer);

// These have the same types in PostgreSQL 15 to 19. The last four come from the server's C library.
unsafe extern "C" {
    static ActivePortal: Pointer;
    static LogRepWorkerWalRcvConn: Pointer;
    static XactLastRecEnd: u64;
    static synchronous_commit: i32;
    static mut ProcDiePending: i32;
    static mut QueryCancelPending: i32;
    static mut ProcessUtility_hook: Option<UtilityHook>;
    #[rustfmt::skip]
    fn standard_ProcessUtility(
        _: Pointer,
        _: Pointer,
        _: bool,
        _: u32,
        _: Pointer,
        _: Pointer,
        _: Pointer,
        _: Pointer,
    );
    fn CreateCommandTag(statement: Pointer) -> u32;
    fn GetCommandTagName(tag: u32) -> *const c_char;
    fn GetConfigOption(name: *const c_char, missing_ok: bool, restrict: bool) -> *const c_char;
    fn SetConfigOption(name: *const c_char, value: *const c_char, context: u32, source: u32);
    fn GetTopTransactionIdIfAny() -> u32;
    fn IsLogicalWorker() -> bool;
    fn ProcessInterrupts();
    fn RegisterXactCallback(callback: unsafe extern "C" fn(u32, Pointer), argument: Pointer);
    fn SyncRepWaitForLSN(position: u64, is_commit: bool);
    fn XLogFlush(position: u64);
    fn atoi(text: *const c_char) -> i32;
    fn raise(signal: i32) -> i32;
    fn sigaction(signal: i32, action: *const SignalAction, before: *mut SignalAction) -> i32;
    fn signal(signal: i32, handler: unsafe extern "C" fn(i32)) -> Pointer;
}

// Values of `XactEvent`, `GucContext`, `GucSource` and `SyncCommitLevel`, and of Linux.
const COMMIT: u32 = 0;
const ABORT: u32 = 2;
const PREPARE: u32 = 4;
const PRE_COMMIT: u32 = 5;
const PRE_PREPARE: u32 = 7;
const PGC_BACKEND: u32 = 4;
const PGC_S_OVERRIDE: u32 = 10;
const SYNCHRONOUS_COMMIT_OFF: i32 = 0;
const SIGINT: i32 = 2;
const SIGTERM: i32 = 15;

/// The length, five numbers that describe the server's build, its product's name, and two pointers since version 18.
#[repr(C, align(8))]
struct MagicBlock([i32; 6], [u8; 32], [usize; 2]);

static mut MAGIC_BLOCK: MagicBlock = MagicBlock([0; 6], [0; 32], [0; 2]);
static mut NEXT_UTILITY_HOOK: UtilityHook = standard_ProcessUtility;
/// The server's own actions for SIGINT and SIGTERM while they are replaced, and which of the two have come meanwhile.
static mut REPLACED: Option<[SignalAction; 2]> = None;
static HAS_COME: [AtomicBool; 2] = [AtomicBool::new(false), AtomicBool::new(false)];

#[unsafe(no_mangle)]
unsafe extern "C" fn Pg_magic_func() -> *const MagicBlock {
    let number = |name: &CStr| atoi(GetConfigOption(name.as_ptr(), false, false));
    let version = number(c"server_version_num") / 100;
    let length = if version < 1800 { 56 } else { 72 };
    let (arguments, keys) = (number(c"max_function_args"), number(c"max_index_keys"));
    MAGIC_BLOCK.0 = [length, version, arguments, keys, number(c"max_identifier_length") + 1, 1];
    MAGIC_BLOCK.1[..10].copy_from_slice(b"PostgreSQL");
    &raw const MAGIC_BLOCK
}

#[unsafe(no_mangle)]
unsafe extern "C" fn _PG_init() {
    RegisterXactCallback(on_transaction_event, null_mut());
    NEXT_UTILITY_HOOK = ProcessUtility_hook.unwrap_or(standard_ProcessUtility);
    ProcessUtility_hook = Some(on_utility_statement);
}

unsafe extern "C" fn on_transaction_event(event: u32, _: Pointer) {
    if matches!(event, PRE_COMMIT | PRE_PREPARE) {
        // `off` is the default of a subscription, which would then confirm rows that no standby has (S10).
        if IsLogicalWorker() && synchronous_commit == SYNCHRONOUS_COMMIT_OFF {
            SetConfigOption(c"synchronous_commit".as_ptr(), c"on".as_ptr(), PGC_BACKEND, PGC_S_OVERRIDE);
        }
        if event == PRE_PREPARE || GetTopTransactionIdIfAny() != 0 {
            defer_signals();
            // A signal that came earlier would end the wait. Here it still aborts the transaction.
            ProcessInterrupts();
        } else if !LogRepWorkerWalRcvConn.is_null() && XactLastRecEnd != 0 {
            // A subscription finishes a prepared transaction without any hook, so that wait may have been cut short.
            defer_signals();
            let is_terminated = ProcDiePending;
            (ProcDiePending, QueryCancelPending) = (0, 0);
            XLogFlush(XactLastRecEnd);
            SyncRepWaitForLSN(XactLastRecEnd, true);
            ProcDiePending |= is_terminated;
        }
    } else if matches!(event, COMMIT | PREPARE | ABORT)
        && let Some(actions) = (&raw mut REPLACED).replace(None)
    {
        for ((number, action), has_come) in [SIGINT, SIGTERM].into_iter().zip(&actions).zip(&HAS_COME) {
            sigaction(number, action, null_mut());
            if has_come.load(SeqCst) {
                has_come.store(false, SeqCst);
                raise(number);
            }
        }
        // A late cancel must not turn a success into an error. But it must stop a procedure that goes on.
        if event != ABORT && ActivePortal.is_null() {
            (&raw mut QueryCancelPending).write_volatile(0);
        }
    }
}

/// These two statements wait before any transaction event. The end of their own transaction lets the signals through.
unsafe extern "C" fn on_utility_statement(
    statement: Pointer,
    text: Pointer,
    is_read_only: bool,
    context: u32,
    parameters: Pointer,
    environment: Pointer,
    receiver: Pointer,
    completion: Pointer,
) {
    let tag = CStr::from_ptr(GetCommandTagName(CreateCommandTag(statement)));
    if tag == c"COMMIT PREPARED" || tag == c"ROLLBACK PREPARED" {
        defer_signals();
        ProcessInterrupts();
    }
    NEXT_UTILITY_HOOK(statement, text, is_read_only, context, parameters, environment, receiver, completion);
}

unsafe fn defer_signals() {
    unsafe extern "C" fn note(number: i32) {
        HAS_COME[usize::from(number == SIGTERM)].store(true, SeqCst);
    }
    if (&raw const REPLACED).read().is_none() {
        REPLACED = Some([SIGINT, SIGTERM].map(|number| {
            let mut before = [0; 32];
            sigaction(number, null(), &raw mut before);
            signal(number, note);
            before
        }));
    }
}

#[cfg(shared_library)]
#[panic_handler]
fn abort_on_panic(_: &core::panic::PanicInfo<'_>) -> ! {
    unsafe extern "C" {
        safe fn abort() -> !;
    }
    abort()
}
