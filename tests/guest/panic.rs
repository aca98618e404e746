//! Survives the panic of a thread, as a server does.

fn main() {
    let _ = std::thread::spawn(|| panic!("a background task has died")).join();
}
