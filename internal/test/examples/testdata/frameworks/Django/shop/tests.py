from django.test import TestCase

from shop.models import Event, record_placed


class Place(TestCase):
    def test_place(self):
        print(record_placed(42))

    def test_place_again_after_emptying_the_outbox(self):
        record_placed(42)
        Event.objects.all().delete()
        record_placed(42)
        self.assertEqual(Event.objects.count(), 1)
