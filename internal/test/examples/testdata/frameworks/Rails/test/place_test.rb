require_relative "test_helper"

class PlaceTest < ActiveSupport::TestCase
  parallelize(workers: Integer(ENV.fetch("WORKERS")))

  test "places an order" do
    puts Event.record_placed(42)
    assert_equal 1, Event.count
  end
end
